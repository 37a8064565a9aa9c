"""The manual's recurring job. Variables make it do more between joining and listening:

APP_LOADS_S         blocks the process for so long
APP_AWAITS_CALL_S   awaits a call with this timeout
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

import leasehold
import uvicorn
from fastapi import FastAPI
from leasehold.asgi import ShardMiddleware

jobs = leasehold.Kind("job", initial=bool)  # whether it has been started


@jobs.method
def tick(job: leasehold.Turn[bool]) -> None:
    due = job.due or job.now()
    print(f"the report for {due.timestamp()}", flush=True)
    job.send(tick, job.key, at=due + timedelta(seconds=5), name="tick")


@jobs.method
def start(job: leasehold.Turn[bool]) -> None:
    if not job.state:
        job.state = True
        job.send(tick, job.key, at=job.now(), name="tick")


async def start_job() -> None:
    while True:
        try:
            return await start.call("report")
        except leasehold.ObjectError as error:
            print("cannot start the job yet:", error, flush=True)
            await asyncio.sleep(5)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with shards:
        starting = asyncio.create_task(start_job())
        yield
        starting.cancel()


shards = leasehold.join(kinds=[jobs])
app = FastAPI(lifespan=lifespan)
app.add_middleware(ShardMiddleware, shards=shards)


@asynccontextmanager
async def longer_lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with lifespan(app):
        if seconds := os.environ.get("APP_LOADS_S"):
            time.sleep(int(seconds))  # noqa: ASYNC251 - as loading a model does
        if seconds := os.environ.get("APP_AWAITS_CALL_S"):
            await start.call("report", timeout=int(seconds))
        yield


app.router.lifespan_context = longer_lifespan
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")
