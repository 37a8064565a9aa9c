"""Counters as objects that requests open. Usage: `service.py PORT STORE MANAGERS`.

POST /counters/KEY, GET /counters/KEY   add 1 durably, or read; both answer {"n": N}
POST /fill/FIRST/END                    adds 1 to each of these keys, without a request for each
GET /alarms                             key to the Unix milliseconds at which its `on_alarm` began
GET /held                               how many shards it serves
"""

import asyncio
import sys
import time

import leasehold
from leasehold.asgi import ShardMiddleware
from serving import app, serve

CACHE_OBJECTS, FILLERS = 10_000, 512

port, store, managers = sys.argv[1:]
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


asyncio.run(serve(port))
