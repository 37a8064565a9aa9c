"""What one would write instead of unit.py: one SQL statement for each request. Usage: `stateless.py PORT STORE`."""

import sys

import asyncpg
import uvloop
from serving import app, serve

UPSERT = "INSERT INTO plain VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = plain.n + 1 RETURNING n"
SELECT = "SELECT n FROM plain WHERE key = $1"


async def main(port: str, store: str) -> None:
    pool = await asyncpg.create_pool(store, min_size=16, max_size=16)

    @app.post("/{way}/{key}/{work}")
    async def run(key: str, work: str) -> int:
        return await pool.fetchval(SELECT if work == "read" else UPSERT, key)

    await serve(port)


uvloop.run(main(*sys.argv[1:]))
