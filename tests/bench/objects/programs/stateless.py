"""What one would write instead of unit.py: one statement or transaction for each request. Usage: `stateless.py PORT STORE`."""

import asyncio
import sys

import asyncpg
import uvloop
from serving import app, serve

UPSERT = "INSERT INTO plain VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = plain.n + 1 RETURNING n"
SELECT = "SELECT n FROM plain WHERE key = $1"
LOCK = "SELECT n FROM plain WHERE key = $1 FOR UPDATE"
UPDATE = "UPDATE plain SET n = $2 WHERE key = $1"


async def main(port: str, store: str) -> None:
    pool = await asyncpg.create_pool(store, min_size=16, max_size=16)

    @app.post("/{way}/{key}/{work}")
    async def run(key: str, work: str) -> int:
        if work == "transact":
            async with pool.acquire() as session, session.transaction():
                count = await session.fetchval(LOCK, key) + 1
                await session.execute(UPDATE, key, count)
            return count
        if work == "slow":
            await asyncio.sleep(0.2)
        return await pool.fetchval(SELECT if work == "read" else UPSERT, key)

    await serve(port)


uvloop.run(main(*sys.argv[1:]))
