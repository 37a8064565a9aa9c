"""An executor with tasks. Usage: `task_runner.py PORT STORE MANAGERS`.

POST /start/WORK/FIRST/END   one turn for each of these keys, which starts a `message`, `task`, `endless`, `queued` or `timed`
GET /runs                    how often each of those has begun
GET /begun                   by key, the Unix milliseconds at which `timed` began
GET /held                    how many shards it serves
"""

import asyncio
import collections
import sys
import time

import leasehold
from leasehold import Task, Turn
from leasehold.asgi import ShardMiddleware
from serving import app, serve

CALLERS = 64

jobs = leasehold.Kind("job", initial=dict)
runs: collections.Counter[str] = collections.Counter()
begun: dict[str, float] = {}


@jobs.method
def message(_: Turn[dict]) -> None:
    runs["message"] += 1


@jobs.task
async def empty(_: Task) -> None:
    runs["task"] += 1


@jobs.task(limit=10_000)
async def endless(_: Task) -> None:
    runs["endless"] += 1
    await asyncio.Event().wait()


@jobs.task(limit=1)
async def queued(_: Task) -> None:
    await asyncio.Event().wait()


@jobs.task
async def timed(task: Task) -> None:
    begun[task.key] = time.time() * 1000
    runs["timed"] += 1


@jobs.method
def start(job: Turn[dict], work: str) -> None:
    if work == "timed":
        job.log("started").append(0)  # Its row tells when the turn committed.
    if work == "message":
        job.send(message, f"to-{job.key}")
    else:
        {"task": empty, "endless": endless, "queued": queued, "timed": timed}[work].start(job)


@app.post("/start/{work}/{first}/{end}")
async def start_each(work: str, first: int, end: int) -> None:
    numbers = iter(range(first, end))

    async def caller() -> None:
        for number in numbers:
            await start.call(f"{work}-{number}", work)

    await asyncio.gather(*(caller() for _ in range(min(CALLERS, end - first))))


@app.get("/runs")
async def show_runs() -> dict[str, int]:
    return runs


@app.get("/begun")
async def show_begun() -> dict[str, float]:
    return begun


@app.get("/held")
async def held() -> int:
    return len(shards.held())


port, store, managers = sys.argv[1:]
shards = leasehold.join(managers, address=f"127.0.0.1:{port}", store=store, kinds=[jobs])
app.add_middleware(ShardMiddleware, shards=shards)
asyncio.run(serve(port))
