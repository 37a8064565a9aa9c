"""Tasks with one try that play a list of steps. `POST /order` takes `[key, task, steps]`, and a step is `[what, ms]`.

| Step | What the task does |
| --- | --- |
| `sleep`, `compute` | It waits, or blocks its thread. |
| `call`, `call other` | It calls a method that sleeps: of its own object, or of one that all tasks share. |
| `read other` | It reads the object that all tasks share. |
| `slot` | It sleeps in a slot of the quota `slots`. The file CROWD_SLOTS gets the times at which it enters and leaves. |
| `keep NAME` | It reserves from that quota, with `ms` as its deadline unless that is 0, and keeps the reservation. |
| `rate` | It spends one of the quota `rate`. |

The state of its object becomes `done`, or its error.
"""

import asyncio
import contextlib
import os
import time

import fastapi
import leasehold.asgi
import uvicorn

jobs = leasehold.Kind("job", initial=str)


@jobs.method
def done(job, _):
    job.state = "done"


@jobs.method
def failed(job, failure: leasehold.TaskFailure):
    job.state = f"{failure.error}: {failure.message}"


@jobs.method
async def slow(job, ms):
    job.log("calls").append(ms)
    await asyncio.sleep(ms / 1000)


@jobs.method
def end(job, how):
    if how == "rejected":
        raise leasehold.Rejected("as ordered", "ORDERED")
    if how == "failed":
        raise RuntimeError("as ordered")


@jobs.method
def send_ends(job, how, count):
    for _ in range(count):
        job.send(end, job.key, how)


def note(change):
    with open(os.environ["CROWD_SLOTS"], "a") as file:
        file.write(f"{time.time_ns() // 1_000_000} {change}\n")


async def in_slot(ms):
    note(1)
    try:
        await asyncio.sleep(ms / 1000)
    finally:
        note(-1)


def compute(ms):
    time.sleep(ms / 1000)


async def play(task, steps):
    async with contextlib.AsyncExitStack() as kept:
        for what, ms in steps:
            match what.split():
                case ["sleep"]:
                    await asyncio.sleep(ms / 1000)
                case ["compute"]:
                    compute(ms)
                case ["call"]:
                    await task.call(slow, ms)
                case ["call", "other"]:
                    await slow.call("other", ms)
                case ["read", "other"]:
                    await jobs.at("other").read()
                case ["slot"]:
                    async with shards.quotas.reserve("slots") as slot:
                        await slot.guard(in_slot(ms))
                case ["rate"]:
                    (await shards.quotas.reserve("rate")).release()
                case ["keep", name]:
                    await kept.enter_async_context(shards.quotas.reserve(name, timeout=ms / 1000 or None))


TASKS = {
    name: jobs.task(name=name, tries=1, timeout=timeout, limit=limit, then=done, on_failure=failed)(play)
    for name, timeout, limit in [("wide", 3, 256), ("narrow", 3, 3), ("long", 300, 256)]
}


@jobs.method
def order(job, task, steps):
    TASKS[task].start(job, steps)


shards, app = leasehold.join(kinds=[jobs]), fastapi.FastAPI()
app.add_middleware(leasehold.asgi.ShardMiddleware, shards=shards)


@app.post("/order")
async def post(request: fastapi.Request):
    await order.call(*await request.json())


uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), access_log=False)
