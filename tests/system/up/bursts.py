"""Bursts of steps that each block the event loop for less than a third of `stall_timeout`, and together for longer.

`POST /rooms/a/SORT` causes six steps of that sort, and `GET /steps` counts those that have run. A WebSocket at
`/rooms/HANDLER` makes that handler slow.
"""

import asyncio
import os
import time
from typing import Any

import fastapi
import leasehold.asgi
import uvicorn

STALL_S = 3
STEP_S = 0.8
KEYS = [str(number) for number in range(6)]
steps: list[None] = []


def step(_: object = None) -> None:
    time.sleep(STEP_S)
    steps.append(None)


async def on_alarm(key: str) -> None:
    step()


rooms = leasehold.Kind("room", initial=int, on_alarm=on_alarm)
notes = leasehold.Kind("note", initial=int)


@rooms.method
def report(room: leasehold.Turn[int]) -> None:
    step()


@rooms.task
async def job(task: leasehold.Task) -> None:
    step()


@rooms.method
def order(room: leasehold.Turn[int], sort: str) -> None:
    for key in KEYS:
        if sort == "message":
            room.send(report, key)
        elif sort == "timer":
            room.send(report, key, at=room.now())
        elif sort == "task":
            job.start(room)
        else:
            room.publish(key)


@rooms.method
def set_alarm(room: leasehold.Turn[int]) -> None:
    room.alarm = room.now()


class Room(leasehold.Live[None]):
    def step_if(self, handler: str) -> None:
        if self.key.startswith(handler):
            step()

    def load(self, room: leasehold.Turn[Any]) -> None:
        self.step_if("load")

    def save(self, room: leasehold.Turn[Any]) -> None:
        self.step_if("save")

    def event(self, event: Any) -> None:
        step()

    def connect(self, connection: leasehold.Connection[None]) -> None:
        self.step_if("connect")

    def message(self, connection: leasehold.Connection[None], data: str | bytes) -> None:
        self.step_if("message")

    def disconnect(self, connection: leasehold.Connection[None]) -> None:
        self.step_if("disconnect")


class Note(leasehold.LiveDocument[None]):
    def apply(self, update: bytes) -> None:
        step()

    def snapshot(self) -> bytes:
        raise AssertionError("so few updates need no snapshot")


live = rooms.live(Room)
documents = notes.live(Note, idle=0.1)


async def block(_: str) -> None:
    async with rooms.open("queue") as room:
        step()
        room.state += 1


async def replay() -> None:
    ended = asyncio.Event()

    def write(note: Note) -> None:
        note.on_end(ended.set)
        for key in KEYS:
            note.store(key.encode())

    await documents.use("a", write)
    await ended.wait()
    await documents.use("a", lambda _: None)


FOR_EACH_KEY = {
    "method": report.call,
    "block": block,
    "alarm": set_alarm.call,
    "load": lambda key: live.use(f"load {key}", lambda _: None),
    "save": lambda key: live.use(f"save {key}", Room.changed),
    "use": lambda _: live.use("a", step),
}

app = fastapi.FastAPI()
shards = leasehold.join(kinds=[rooms, notes], stall_timeout=STALL_S)
app.add_middleware(leasehold.asgi.ShardMiddleware, shards=shards)


@app.post("/rooms/a/{sort}")
async def burst(sort: str) -> None:
    if sort in FOR_EACH_KEY:
        await asyncio.gather(*map(FOR_EACH_KEY[sort], KEYS))
    elif sort == "replay":
        await replay()
    else:
        await live.use("a", lambda _: None)
        await order.call("a", sort)


@app.get("/steps")
async def count() -> int:
    return len(steps)


@app.websocket("/rooms/{key}")
async def socket(websocket: fastapi.WebSocket, key: str) -> None:
    await live.accept(key, websocket, None)


uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")
