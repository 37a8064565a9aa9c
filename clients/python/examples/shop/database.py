"""Reads the shop's tables on a connection of its own. A real shop uses its ORM here, with a pool of connections."""

import asyncio
import sqlite3
from contextlib import closing
from typing import Any

TIMEOUT_S = 10

Rows = list[dict[str, Any]]


async def query(store: str, text: str) -> Rows:
    if store.startswith("sqlite:"):
        return await asyncio.to_thread(query_sqlite, store.removeprefix("sqlite:"), text)

    import asyncpg  # Only PostgreSQL needs it.

    connection = await asyncpg.connect(store, timeout=TIMEOUT_S)
    try:
        return [dict(it) for it in await connection.fetch(text, timeout=TIMEOUT_S)]
    finally:
        await connection.close(timeout=TIMEOUT_S)


def query_sqlite(path: str, text: str) -> Rows:
    with closing(sqlite3.connect(path, timeout=TIMEOUT_S)) as connection:
        connection.row_factory = sqlite3.Row
        return [dict(it) for it in connection.execute(text)]
