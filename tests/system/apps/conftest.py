"""One PostgreSQL server for all tests, and an empty database and a cluster for each."""

from collections.abc import Iterator

import pytest

from system.apps.deployment import Deployment
from testbed.clusters.local import LocalCluster
from testbed.stores.postgres import PostgresServer, postgres_server

LOG_TAIL = 12


@pytest.fixture(scope="session")
def postgres() -> Iterator[PostgresServer]:
    with postgres_server("synchronous_commit=off") as server:  # The machine does not crash.
        yield server


@pytest.fixture
def deployment(postgres: PostgresServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    postgres.sql("SET client_min_messages = warning; DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    # The name is short because sockets are made in this folder.
    with LocalCluster(tmp_path_factory.mktemp("w")) as world:
        yield Deployment(world, postgres)
        world.print_logs(LOG_TAIL)
