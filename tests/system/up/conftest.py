"""Each test has a database of its own, unless it only looks at the shared `pair`."""

import contextlib
import tempfile

import pytest

from system.up.programs import APP
from testbed.clusters.units import LocalUnits
from testbed.stores.postgres import postgres_server, postgres_url

LOG_TAIL = 25


@pytest.fixture(scope="package")
def server():
    # Processes are killed, the machine is not.
    with postgres_server("fsync=off") as server:
        yield server


@pytest.fixture
def folder():
    """Its path is short, because sockets are made in it."""
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder:
        yield folder


@contextlib.contextmanager
def on_new_database(server, folder):
    with LocalUnits(folder, postgres_url(server.port, server.create_database())) as units:
        yield units
        units.print_logs(LOG_TAIL)


@pytest.fixture
def units(server, folder):
    """The test starts them."""
    with on_new_database(server, folder) as units:
        yield units


@pytest.fixture(scope="package")
def shared(server):
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, on_new_database(server, folder) as units:
        # One has only variables, as on a platform.
        units.up("a", *APP, LEASEHOLD_KEY="path:/visits/{key},query:who", LEASEHOLD_STORE=None, DATABASE_URL=units.store)
        units.up("b", "--key", "path:/visits/{key}", "--key", "query:who", *APP, LEASEHOLD_HEALTH_PATH="/-/up")
        yield units


@pytest.fixture
def pair(shared):
    """Two ready units, `a` and `b`. The health path of `b` is /-/up."""
    try:
        for unit in shared.units.values():
            unit.await_ready()
        shared.await_balance(2)
        yield shared
    finally:
        shared.print_logs(LOG_TAIL)
