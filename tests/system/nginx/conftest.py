"""Tests that leave their unit as it is share `pair`. The others start `units` on a database of their own."""

import contextlib
import tempfile
from collections.abc import Iterator

import pytest

from system.nginx.proxies import APP, Pair, beside
from testbed.clusters.units import LocalUnits
from testbed.stores.postgres import PostgresServer, postgres_server, postgres_url

LOG_TAIL = 25


@pytest.fixture(scope="package")
def server() -> Iterator[PostgresServer]:
    with postgres_server("fsync=off") as server:
        yield server


@contextlib.contextmanager
def new_units(server: PostgresServer) -> Iterator[LocalUnits]:
    store = postgres_url(server.port, server.create_database())
    # The folder's path is short, because sockets are made in it.
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, LocalUnits(folder, store) as units:
        yield units
        units.print_logs(LOG_TAIL)


@pytest.fixture
def units(server: PostgresServer) -> Iterator[LocalUnits]:
    with new_units(server) as units:
        yield units


@pytest.fixture(scope="package")
def pair(server: PostgresServer) -> Iterator[Pair]:
    with new_units(server) as units:
        yield beside(units, units.up("a", *APP))
