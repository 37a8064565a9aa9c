"""What one would write instead of table_unit.py. Usage: `table_stateless.py PORT STORE`.

`POST /WAY/KEY/add` creates a key's rows. `POST /WAY/KEY/transact` locks its row, computes, and makes the three writes.
"""

import sys

import asyncpg
import uvloop
from serving import app, serve

CREATE = """
WITH state AS (INSERT INTO plain VALUES ($1, 1)), total AS (INSERT INTO plain_totals VALUES ($1, 1))
INSERT INTO plain_history (key, n) VALUES ($1, 1) RETURNING n
"""
LOCK = "SELECT n FROM plain WHERE key = $1 FOR UPDATE"
WRITES = (
    "UPDATE plain SET n = $2 WHERE key = $1",
    "UPDATE plain_totals SET n = $2 WHERE key = $1",
    "INSERT INTO plain_history (key, n) VALUES ($1, $2)",
)


async def main(port: str, store: str) -> None:
    pool = await asyncpg.create_pool(store, min_size=16, max_size=16)

    @app.post("/{way}/{key}/transact")
    async def transact(key: str) -> int:
        async with pool.acquire() as session, session.transaction():
            count = await session.fetchval(LOCK, key) + 1
            for statement in WRITES:
                await session.execute(statement, key, count)
        return count

    @app.post("/{way}/{key}/add")
    async def create(key: str) -> int:
        return await pool.fetchval(CREATE, key)

    await serve(port)


uvloop.run(main(*sys.argv[1:]))
