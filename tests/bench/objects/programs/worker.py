"""Calls and follows objects, and holds no shards. Usage: `worker.py PORT STORE MANAGERS`.

POST /increment/WAY?seconds&callers&keys&gateway   adds to random counters by `method` or `http`; answers [calls, seconds]
POST /send?first&end&pairs&rate                    has these numbers sent, so many a second; answers the seconds
POST /follow/KEY/FOLLOWERS                         starts followers of a room
GET /arrivals                                      for each entry, the Unix milliseconds at which the last follower got it
"""

import asyncio
import collections
import functools
import random
import ssl
import sys
import time
import uuid
from typing import Literal

import httpx2
import kinds
import leasehold
from serving import app, serve

TIMEOUT_S = 30
TLS = ssl.create_default_context()

followers: list[asyncio.Task[None]] = []
reached: collections.Counter[int] = collections.Counter()
arrivals: list[float] = []


@functools.cache
def client(caller: int) -> httpx2.AsyncClient:
    """Each caller has its own, because one pool with many connections is slower."""
    return httpx2.AsyncClient(timeout=TIMEOUT_S, verify=TLS, trust_env=False)


@app.post("/increment/{way}")
async def increment(way: Literal["method", "http"], seconds: int, callers: int, keys: int, gateway: str) -> object:
    async def by_http(caller: int, key: str) -> int:
        headers = {"Idempotency-Key": str(uuid.uuid4())}
        response = await client(caller).post(f"http://{gateway}/routes/{key}", headers=headers)
        return response.raise_for_status().json()["n"]

    async def work(caller: int) -> int:
        calls = 0
        while time.monotonic() < began + seconds:
            key = f"{way}-{random.randrange(keys)}"
            count = await (kinds.increment.call(key) if way == "method" else by_http(caller, key))
            assert count > 0
            calls += 1
        return calls

    began = time.monotonic()
    return [sum(await asyncio.gather(*map(work, range(callers)))), time.monotonic() - began]


@app.post("/send")
async def send(first: int, end: int, pairs: int, rate: int) -> float:
    began = time.monotonic()
    async with asyncio.TaskGroup() as calls:
        for number in range(first, end):
            await asyncio.sleep(began + (number - first) / rate - time.monotonic())
            calls.create_task(kinds.send.call(str(number % pairs), number))
    return time.monotonic() - began


@app.post("/follow/{key}/{count}")
async def follow(key: str, count: int) -> None:
    async def follower() -> None:
        number = 0
        async for cursor, line in kinds.rooms.at(key).log("chat").follow():
            number += 1
            assert cursor.number == number and line == kinds.LINE
            reached[number] += 1
            if reached[number] == count:
                arrivals.append(time.time() * 1000)

    followers.extend(asyncio.create_task(follower()) for _ in range(count))


@app.get("/arrivals")
async def arrived() -> list[float]:
    for follower in followers:
        if follower.done():
            follower.result()
    return arrivals


async def main(port: str, store: str, managers: str) -> None:
    async with leasehold.connect(managers, kinds=kinds.KINDS, store=store):
        await serve(port)


asyncio.run(main(*sys.argv[1:]))
