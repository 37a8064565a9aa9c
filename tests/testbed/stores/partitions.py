"""A server for objects in partitions: Citus if CITUS names the folder of an installation, and else plain PostgreSQL."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

from testbed.commands import run
from testbed.paths import BIN
from testbed.processes import Child, Group
from testbed.stores.postgres import PROGRAMS, PostgresServer, postgres_url, psql
from testbed.stores.postgres_relay import PostgresRelay

CITUS = os.environ.get("CITUS", "")
CITUS_SETTINGS = (
    "shared_preload_libraries=citus",
    "citus.enable_statistics_collection=off",
    "citus.node_conninfo=sslmode=disable",
)
# The command, before its URL.
DISTRIBUTE = (BIN / "shard-manager", "objects", "distribute", *(() if CITUS else ("--without-citus",)), "--store")


class Node(PostgresServer):
    programs = Path(CITUS, "bin").resolve() if CITUS else PROGRAMS

    def sql_in(self, database: str, statements: str) -> str:
        return psql([self.programs / "psql", postgres_url(self.port, database)], statements)

    @property
    def address(self) -> str:
        """As the functions of Citus take it."""
        return f"'{self.host}', {self.port}"

    def start_replica(self, *settings: str) -> "Node":
        replica = Node(self.group, *self.settings, *settings, name=f"replica-of-{self.name}")
        replica.copy_from(self, "--write-recovery-conf")
        replica.start()
        return replica


class Coordinator(Node):
    def __init__(self, group: Group, *settings: str) -> None:
        super().__init__(group, *CITUS_SETTINGS, *settings)
        self.workers: list[Node] = []

    def start_worker(self) -> Node:
        self.workers.append(worker := Node(self.group, *self.settings, name=f"worker-{len(self.workers)}"))
        worker.start()
        return worker

    def add(self, worker: Node, database: str) -> None:
        worker.sql(f"CREATE DATABASE {database}")
        worker.sql_in(database, "CREATE EXTENSION citus")
        self.sql_in(database, f"SELECT citus_add_node({worker.address})")

    def create_database(self) -> str:
        database = super().create_database()
        self.sql_in(database, "CREATE EXTENSION citus")
        self.sql_in(database, f"SELECT citus_set_coordinator_host({self.address})")
        for worker in self.workers:
            self.add(worker, database)
        return database

    def partitions_on(self, worker: Node, database: str) -> set[int]:
        shard = "get_shard_id_for_distribution_column('leasehold_partitions.objects', number)"
        tables = "leasehold_objects.layout, generate_series(0, partitions - 1) number, pg_dist_shard_placement"
        found = self.sql_in(database, f"SELECT number FROM {tables} WHERE shardid = {shard} AND nodeport = {worker.port}")
        return set(map(int, found.split()))


@contextlib.contextmanager
def server_for_partitions(*settings: str, workers: int = 2) -> Iterator[Node]:
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, Group(folder) as group:
        server = (Coordinator if CITUS else Node)(group, "wal_level=logical", *settings)
        server.start()
        if isinstance(server, Coordinator):
            for _ in range(workers):
                server.start_worker()
        yield server


def distribute(url: str, *flags: object) -> str:
    return run(*DISTRIBUTE, url, *flags)


def kill_conversion(group: Group, url: str, before: str = "WHERE name = 'objects'") -> Child:
    """Kills the command when it sends this text. By default, it has then copied a page of objects and not committed."""
    port = urlsplit(url).port or 0
    with contextlib.closing(PostgresRelay(port)) as relay:
        fault = relay.plan("ignore", before)
        command = Child(group, "distribute", [*DISTRIBUTE, url.replace(f":{port}/", f":{relay.port}/")])
        fault.wait()
        command.kill()
    return command
