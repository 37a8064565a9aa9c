"""unit.py, but each call of `add` also changes a derived row and inserts a row."""

import os
from dataclasses import dataclass

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware
from serving import app


@dataclass
class Total:
    n: int


@dataclass
class Addition:
    key: str
    n: int


history = leasehold.Table("history", Addition)
counters = leasehold.Kind("counter", initial=int, inserts=[history])


@counters.table("totals", key="key")
def total(_: str, count: int) -> Total:
    return Total(count)


@counters.method
def add(counter: leasehold.Turn[int]) -> int:
    counter.state += 1
    counter.insert(history, Addition(counter.key, counter.state))
    return counter.state


@app.post("/{way}/{key}/add")
async def run(key: str) -> int:
    return await add.call(key)


app.add_middleware(ShardMiddleware, shards=leasehold.join(kinds=[counters]))
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), access_log=False)
