"""Counters with one SQL statement for each request. Usage: `sql.py PORT STORE POOL_SIZE`.

POST /counters/KEY, GET /counters/KEY   add 1 durably, or read; both answer {"n": N}
POST /computed/KEY                      adds 1 after 2 ms of computing
"""

import asyncio
import sys

import asyncpg
from serving import app, serve, spend_cpu

UPSERT = "INSERT INTO counters AS old VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = old.n + 1 RETURNING n"
SELECT = "SELECT n FROM counters WHERE key = $1"


async def keep_session(_: object) -> None:
    """By default the pool sends a second statement after each use, to reset the session."""


async def main(port: str, store: str, size: str) -> None:
    # asyncpg prepares each statement once for a connection.
    pool = await asyncpg.create_pool(store, min_size=int(size), max_size=int(size), reset=keep_session)

    @app.post("/counters/{key}")
    async def add(key: str) -> dict[str, int]:
        return {"n": await pool.fetchval(UPSERT, key)}

    @app.get("/counters/{key}")
    async def read(key: str) -> dict[str, int]:
        return {"n": await pool.fetchval(SELECT, key) or 0}

    @app.post("/computed/{key}")
    async def compute(key: str) -> dict[str, int]:
        spend_cpu()
        return await add(key)

    await serve(port)


asyncio.run(main(*sys.argv[1:]))
