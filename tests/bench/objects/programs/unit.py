"""A service under `up`. `POST /WAY/KEY/WORK` reads, or calls that method. The gateway finds the key if WAY is `keyed`."""

import asyncio
import os

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware
from serving import app

counters = leasehold.Kind("counter", initial=int)


@counters.method
def add(counter: leasehold.Turn[int]) -> int:
    counter.state += 1
    return counter.state


@counters.method
def send(counter: leasehold.Turn[int]) -> int:
    counter.send(add, f"to-{counter.key}")
    counter.state += 1
    return counter.state


@counters.method
async def slow(counter: leasehold.Turn[int]) -> int:
    await asyncio.sleep(0.2)
    counter.state += 1
    return counter.state


METHODS = {"add": add, "send": send, "slow": slow}


@app.post("/{way}/{key}/{work}")
async def run(key: str, work: str) -> int:
    return await (counters.at(key).read_cached() if work == "read" else METHODS[work].call(key))


app.add_middleware(ShardMiddleware, shards=leasehold.join(kinds=[counters]))
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), access_log=False)
