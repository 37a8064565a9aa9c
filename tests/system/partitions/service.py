"""The example `bank`, and jobs. A job's task sends a message to another job, whose alarm then rings."""

import asyncio
import os
import runpy
from datetime import UTC, datetime
from pathlib import Path

import leasehold
import uvicorn
from leasehold import Turn

bank = runpy.run_path(str(Path(__file__).resolve().parents[3] / "clients/python/examples/bank.py"))


async def ring(key: str) -> None:
    await note.call(key, "alarm", idempotency_key="alarm")


jobs = leasehold.Kind("job", initial=list[str], on_alarm=ring)
counters = leasehold.Kind("counter", initial=int)


@jobs.method
def note(job: Turn[list[str]], what: str) -> None:
    job.state.append(what)
    if what == "message":
        job.alarm = datetime.now(UTC)


@jobs.method
def finished(job: Turn[list[str]], to: str) -> None:
    job.state.append("task")
    job.send(note, to, "message")


@jobs.task(tries=100, then=finished)
async def work(_: leasehold.Task, to: str) -> str:
    return to


@jobs.method
def begin(job: Turn[list[str]], to: str) -> None:
    work.start(job, to)


@jobs.task(limit=1)
async def alone(_: leasehold.Task, name: str) -> None:
    """It makes a file, and ends when that is gone."""
    (file := Path(name)).touch()
    while file.exists():
        await asyncio.sleep(0.05)


@jobs.method
def begin_alone(job: Turn[list[str]]) -> None:
    alone.start(job, job.key)


@counters.method
def add(counter: Turn[int]) -> int:
    counter.state += 1
    return counter.state


app = bank["routes"](leasehold.join(kinds=[bank["accounts"], jobs, counters]))


@app.post("/jobs/{key}/{to}")
async def begin_job(key: str, to: str) -> None:
    await begin.call(key, to, idempotency_key="begin")


@app.post("/alone/{key}")
async def run_alone(key: str) -> None:
    await begin_alone.call(key)


@app.get("/jobs/{key}")
async def read_job(key: str) -> list[str]:
    return await jobs.at(key).read()


@app.post("/counters/{key}")
async def count(key: str) -> int:
    return await add.call(key)


@app.get("/counters")
async def list_counters() -> list[str]:
    return await counters.keys()


uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning", timeout_graceful_shutdown=2)
