"""A service under `up`. `POST /WAY/KEY/WORK` adds 1, reads, or sends a message. The gateway finds the key if WAY is `keyed`."""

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


@app.post("/{way}/{key}/{work}")
async def run(key: str, work: str) -> int:
    return await (counters.at(key).read_cached() if work == "read" else (add if work == "add" else send).call(key))


app.add_middleware(ShardMiddleware, shards=leasehold.join(kinds=[counters]))
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), access_log=False)
