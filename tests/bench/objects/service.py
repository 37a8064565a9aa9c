"""Counters in FastAPI, with objects or with one SQL statement for each request. service.mjs is its twin.

Usage: `service.py PORT STORE` for SQL, and `service.py PORT STORE MANAGERS` for objects.
  POST /counters/KEY, GET /counters/KEY   add 1 durably, or read; both answer {"n": N}
Only with objects:
  POST /fill/FIRST/END                    adds 1 to each of these keys, without a request for each
  GET /alarms                             key to the Unix milliseconds at which its `on_alarm` began
  GET /held                               how many shards it serves
"""

import asyncio
import sys
import time

import asyncpg
import leasehold
import uvicorn
from fastapi import FastAPI
from leasehold.asgi import ShardMiddleware

UPSERT = "INSERT INTO counters AS old VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = old.n + 1 RETURNING n"
SELECT = "SELECT n FROM counters WHERE key = $1"
POOL_SIZE, CACHE_OBJECTS, FILLERS = 16, 10_000, 512

app = FastAPI()


async def use_sql(store: str) -> None:
    async def keep_session(_: object) -> None:
        """By default the pool sends a second statement after each use, to reset the session."""

    # asyncpg prepares each statement once for a connection.
    pool = await asyncpg.create_pool(store, min_size=POOL_SIZE, max_size=POOL_SIZE, reset=keep_session)

    @app.post("/counters/{key}")
    async def add(key: str) -> dict[str, int]:
        return {"n": await pool.fetchval(UPSERT, key)}

    @app.get("/counters/{key}")
    async def read(key: str) -> dict[str, int]:
        return {"n": await pool.fetchval(SELECT, key) or 0}


def use_objects(port: str, store: str, managers: str) -> None:
    began: dict[str, float] = {}

    async def on_alarm(key: str) -> None:
        began.setdefault(key, time.time() * 1000)
        await add(key)

    shards = leasehold.join(managers, address=f"127.0.0.1:{port}", store=store, cache_objects=CACHE_OBJECTS)
    counters = shards.objects("counter", initial=lambda: {"n": 0}, on_alarm=on_alarm)
    app.add_middleware(ShardMiddleware, shards=shards)

    @app.post("/counters/{key}")
    async def add(key: str) -> dict[str, int]:
        async with counters.open(key) as counter:
            counter.state["n"] += 1
        return counter.state

    @app.get("/counters/{key}")
    async def read(key: str) -> dict[str, int]:
        return await counters.read(key)

    @app.post("/fill/{first}/{end}")
    async def fill(first: int, end: int) -> None:
        async def work() -> None:
            for number in numbers:
                await add(str(number))

        numbers = iter(range(first, end))
        await asyncio.gather(*(work() for _ in range(FILLERS)))

    @app.get("/alarms")
    async def alarms() -> dict[str, float]:
        return began

    @app.get("/held")
    async def held() -> int:
        return len(shards.held())


async def main(port: str, store: str, managers: str | None = None) -> None:
    if managers:
        use_objects(port, store, managers)
    else:
        await use_sql(store)
    await uvicorn.Server(uvicorn.Config(app, port=int(port), log_level="warning", access_log=False)).serve()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
