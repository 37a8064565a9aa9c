"""A service under `up`, for load.py.

POST /any/KEY/compute      calls a method that computes for 2 ms, with a timeout of 1.5 s
POST /keyed/KEY/gather?count=N   waits until N such requests are there, and answers with that time in milliseconds
"""

import asyncio
import os
import time

import leasehold
import uvicorn
from fastapi import Response
from leasehold.asgi import ShardMiddleware
from serving import app, spend_cpu

counters = leasehold.Kind("counter", initial=int)
waiting: list[asyncio.Future[int]] = []


@counters.method
def compute(counter: leasehold.Turn[int]) -> int:
    spend_cpu()
    counter.state += 1
    return counter.state


@app.post("/any/{key}/compute")
async def call_compute(key: str) -> Response:
    try:
        return Response(str(await compute.call(key, timeout=1.5)))
    except leasehold.LeaseholdError as error:
        return Response(str(error), 503)


@app.post("/keyed/{key}/gather")
async def gather(count: int) -> Response:
    waiting.append(gathered := asyncio.get_running_loop().create_future())
    if len(waiting) == count:
        now_ms = time.time_ns() // 1_000_000
        while waiting:
            waiting.pop().set_result(now_ms)
    # The next burst must find no open connection.
    return Response(str(await gathered), headers={"Connection": "close"})


# nginx sends the polls straight to this port.
polls = [f"/keyed/k{number}/gather" for number in range(4000)]
app.add_middleware(ShardMiddleware, shards=leasehold.join(kinds=[counters]), open_paths=polls)
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), access_log=False)
