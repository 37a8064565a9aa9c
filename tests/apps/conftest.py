"""One PostgreSQL server for all tests, and an empty database and a cluster for each."""

import tempfile
from argparse import Namespace
from collections.abc import Iterator

import pytest
from demo_library import Services
from deployment import Deployment
from world import BIN, World

LOG_TAIL = 12


@pytest.fixture(scope="session")
def postgres() -> Iterator[Services]:
    # The user `postgres` cannot enter pytest's own folders.
    with tempfile.TemporaryDirectory(prefix="leasehold-apps-") as folder:
        server = Services(Namespace(bin=BIN, shards=None, service=None), folder)
        try:
            server.postgres()
            server.rows("ALTER DATABASE postgres SET synchronous_commit = off")  # The machine does not crash.
            yield server
        finally:
            server.end()


@pytest.fixture
def deployment(postgres: Services, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    postgres.rows("SET client_min_messages = warning; DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    # The name is short because sockets are made in this folder.
    world = World(tmp_path_factory.mktemp("w"), language="")
    yield Deployment(world, postgres)
    try:
        world.print_logs(LOG_TAIL)
    finally:
        world.end()
