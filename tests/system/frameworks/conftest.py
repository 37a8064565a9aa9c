"""Each test starts its `units` on a database of its own."""

import tempfile
from collections.abc import Iterator

import pytest

from testbed.clusters.units import LocalUnits
from testbed.stores.postgres import PostgresServer, postgres_server, postgres_url

LOG_TAIL = 25


@pytest.fixture(scope="package")
def server() -> Iterator[PostgresServer]:
    with postgres_server("fsync=off") as server:
        yield server


@pytest.fixture
def units(server: PostgresServer) -> Iterator[LocalUnits]:
    store = postgres_url(server.port, server.create_database())
    # The folder's path is short, because sockets are made in it.
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, LocalUnits(folder, store) as units:
        yield units
        units.print_logs(LOG_TAIL)
