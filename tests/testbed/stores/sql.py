"""SQL on the database of objects, from outside the product. It needs asyncpg."""

import asyncio
import sqlite3
from pathlib import Path
from typing import Any

import asyncpg

from testbed.waiting import PATIENCE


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

    def script(self, statements: str) -> None:
        self.run(self.connection.execute(statements))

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

    def script(self, statements: str) -> None:
        self.connection.executescript(statements)

    def as_ms(self, column: str) -> str:
        return column

    def time(self, ms: int) -> str:
        return str(ms)

    def close(self) -> None:
        self.connection.close()
