"""Real databases, and SQL on them from outside the product."""

import asyncio
import contextlib
import os
import shutil
import signal
import sqlite3
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import asyncpg
from demo_cluster import free_port
from demo_postgres import BIN, UNPRIVILEGED
from world import PATIENCE, Child, World, wait_for


class PostgresServer:
    """It keeps its port and its data over restarts."""

    def __init__(self, world: World, settings: tuple[str, ...]) -> None:
        self.world, self.settings, self.port = world, settings, free_port()
        self.as_user = UNPRIVILEGED if os.geteuid() == 0 else ()
        if self.as_user:
            shutil.chown(world.folder, "postgres")
        options = ("--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync", "--username=test")
        initdb = Child(world, "initdb", [*self.as_user, BIN / "initdb", *options, "data"])
        assert initdb.exit_code() == 0, initdb.log.read_text()
        self.start()

    def start(self) -> None:
        address = ("-h", "127.0.0.1", "-p", str(self.port))
        settings = (f"--{it}" for it in ("unix_socket_directories=", "dynamic_shared_memory_type=mmap", *self.settings))
        command = [*self.as_user, BIN / "postgres", "-D", "data", *address, *settings]
        self.process = Child(self.world, "postgres", command)

        def accepts() -> bool:
            assert not self.process.has_ended(), self.process.log.read_text()
            return subprocess.call([BIN / "pg_isready", "-q", *address]) == 0

        wait_for("PostgreSQL", accepts, 0.05)

    def crash(self) -> None:
        """Ends it without a checkpoint, so that the next start recovers from the log."""
        if not self.process.has_ended():
            self.process.signal(signal.SIGQUIT)
        self.process.exit_code()

    def create_database(self) -> str:
        name = f"test{next(self.world.numbers)}"
        with contextlib.closing(Postgres(postgres_url(self.port))) as database:
            database.sql(f"CREATE DATABASE {name}")
        return name


@contextlib.contextmanager
def postgres_server(*settings: str) -> Iterator[PostgresServer]:
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, contextlib.ExitStack() as stack:
        world = World(Path(folder), "")
        stack.callback(world.end)
        server = PostgresServer(world, settings)
        stack.callback(server.crash)
        yield server


def postgres_url(port: int, database: str = "postgres") -> str:
    return f"postgres://test@127.0.0.1:{port}/{database}?sslmode=disable"


class Postgres:
    """One connection, on which the tables of objects need no schema name."""

    BLOCK_WRITERS = ("BEGIN", "LOCK TABLE objects IN EXCLUSIVE MODE")

    def __init__(self, url: str) -> None:
        self.loop = asyncio.new_event_loop()
        self.run = self.loop.run_until_complete
        settings = {"search_path": "public,leasehold_objects"}
        self.connection = self.run(asyncpg.connect(url, command_timeout=PATIENCE, server_settings=settings))

    def sql(self, statement: str, *values: object) -> list[tuple[Any, ...]]:
        return [tuple(row) for row in self.run(self.connection.fetch(statement, *values))]

    def as_ms(self, column: str) -> str:
        return f"(extract(epoch FROM {column}) * 1000)::bigint"

    def time(self, ms: int) -> str:
        return f"to_timestamp({ms} / 1000.0)"

    def close(self) -> None:
        self.run(self.connection.close())
        self.loop.close()


class Sqlite:
    """The same for a file."""

    BLOCK_WRITERS = ("BEGIN IMMEDIATE",)

    def __init__(self, path: Path) -> None:
        self.connection = sqlite3.connect(path, timeout=PATIENCE, isolation_level=None)

    def sql(self, statement: str, *values: object) -> list[tuple[Any, ...]]:
        return self.connection.execute(statement, {str(at): it for at, it in enumerate(values, 1)}).fetchall()

    def as_ms(self, column: str) -> str:
        return column

    def time(self, ms: int) -> str:
        return str(ms)

    def close(self) -> None:
        self.connection.close()
