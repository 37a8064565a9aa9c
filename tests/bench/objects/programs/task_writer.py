"""An executor whose task stores items. Usage: `task_writer.py PORT STORE MANAGERS`.

POST /start/KEY/WAY/SECONDS   starts a task that writes for so long, by `emit` or by `call`
GET /counts/KEY/WAY           how many items it has written, and how many can be read back
POST /stream/KEY/COUNT/RATE   reads a task that emits RATE items a second, and returns each item's delay in ms
GET /held                     how many shards it serves
"""

import asyncio
import sys
import time

import leasehold
from leasehold import Task, Turn
from leasehold.asgi import ShardMiddleware
from serving import app, serve

ITEM = "0123456789" * 10

jobs = leasehold.Kind("job", initial=dict)
written: dict[str, int] = {}


@jobs.method
def append(job: Turn[dict], item: str) -> None:
    job.log("items").append(item)


@jobs.task(output=str)
async def write(task: Task, way: str, seconds: int) -> None:
    count, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        await (task.emit(ITEM) if way == "emit" else task.call(append, ITEM))
        count += 1
    written[task.key] = count


@jobs.method
def start(job: Turn[dict], way: str, seconds: int) -> None:
    write.start(job, way, seconds, name="items")


@jobs.task(output=tuple[int, float])
async def tick(task: Task, count: int, rate: int) -> None:
    began = time.monotonic()
    for number in range(count):
        await asyncio.sleep(began + number / rate - time.monotonic())
        await task.emit((number, time.monotonic()))


@jobs.method
def start_ticks(job: Turn[dict], count: int, rate: int) -> str:
    return tick.start(job, count, rate)


@app.post("/stream/{key}/{count}/{rate}")
async def stream(key: str, count: int, rate: int) -> list[float]:
    task_id = await start_ticks.call(key, count, rate)
    delays: list[float] = []
    async for event in tick.output(key, id=task_id):
        if event.type == "item":
            number, emitted = event.value
            assert number == len(delays), "not once and in order"
            delays.append((time.monotonic() - emitted) * 1000)
    return delays


@app.post("/start/{key}/{way}/{seconds}")
async def start_one(key: str, way: str, seconds: int) -> None:
    await start.call(key, way, seconds)


@app.get("/counts/{key}/{way}")
async def counts(key: str, way: str) -> tuple[int, int]:
    if way == "call":
        [(stored, _)] = await jobs.at(key).log("items").page(reverse=True, limit=1)
    else:
        stored = sum([event.type == "item" and event.value == ITEM async for event in write.output(key, name="items")])
    return written[key], stored


@app.get("/held")
async def held() -> int:
    return len(shards.held())


port, store, managers = sys.argv[1:]
shards = leasehold.join(managers, address=f"127.0.0.1:{port}", store=store, kinds=[jobs])
app.add_middleware(ShardMiddleware, shards=shards)
asyncio.run(serve(port))
