"""Serves the kinds of kinds.py. Usage: `executor.py PORT STORE MANAGERS`.

POST /counters/KEY             calls `increment`; answers {"n": N}
POST /routes/KEY               the same without a method, once for each `Idempotency-Key`
POST /append/KEY/CALLS/LINES   calls `append` so often, one after another; answers the milliseconds that it took
GET /held                      how many shards it serves
"""

import asyncio
import sys
import time

import kinds
import leasehold
from fastapi import Request
from leasehold.asgi import ShardMiddleware
from serving import app, serve

port, store, managers = sys.argv[1:]
shards = leasehold.join(managers, address=f"127.0.0.1:{port}", store=store, kinds=kinds.KINDS)
app.add_middleware(ShardMiddleware, shards=shards)


@app.post("/counters/{key}")
async def increment(key: str) -> dict[str, int]:
    return {"n": await kinds.increment.call(key)}


@app.post("/routes/{key}")
async def increment_once(key: str, request: Request) -> dict[str, int]:
    async with kinds.counters.open(key, idempotency_key=request.headers["Idempotency-Key"]) as counter:
        if not counter.repeated:
            counter.state["n"] += 1
            counter.result = counter.state
    return counter.result


@app.post("/append/{key}/{calls}/{lines}")
async def append(key: str, calls: int, lines: int) -> float:
    began = time.perf_counter()
    for _ in range(calls):
        await kinds.append.call(key, lines)
    return (time.perf_counter() - began) * 1000


@app.get("/held")
async def held() -> int:
    return len(shards.held())


asyncio.run(serve(port))
