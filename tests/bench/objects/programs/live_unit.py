"""Live rooms under `up`. A room appends each message to a log, and sends it to all of its sockets.

WebSocket /keyed/KEY    joins a room
POST /visit/FIRST/END   joins each of these rooms from inside the process, makes one edit, and leaves
GET /instances          how many rooms are in memory
"""

import asyncio
import os
import resource

import leasehold
import uvicorn
from fastapi import WebSocket
from leasehold.asgi import ShardMiddleware
from serving import app

# With the default of 5 s, the rooms in memory would depend on how fast they are visited.
IDLE_S = 0.1
VISITORS = 256
EDIT = "0123456789" * 10

kind = leasehold.Kind("room", initial=lambda: None)


class Room(leasehold.Live[None]):
    instances = 0

    def load(self, _: leasehold.Turn[None]) -> None:
        self.unsaved: list[str | bytes] = []
        Room.instances += 1
        self.on_end(self.count_end)

    def save(self, turn: leasehold.Turn[None]) -> None:
        log = turn.log("edits")
        for edit in self.unsaved:
            log.append(edit)
        self.unsaved.clear()

    def message(self, _: leasehold.Connection[None], edit: str | bytes) -> None:
        self.unsaved.append(edit)
        self.changed()
        self.broadcast(edit)

    def count_end(self) -> None:
        Room.instances -= 1


rooms = kind.live(Room, idle=IDLE_S)


class Visitor:
    """A socket that sends one edit, and closes when that has come back."""

    def __init__(self) -> None:
        self.has_edited = False
        self.answer: asyncio.Future[object] = asyncio.Future()

    async def receive(self) -> str | None:
        if self.has_edited:
            await asyncio.shield(self.answer)
            return None

        self.has_edited = True
        return EDIT

    async def send(self, data: str | bytes) -> None:
        self.answer.set_result(data)

    async def close(self, code: int, reason: str) -> None:
        self.answer.set_result((code, reason))


@app.websocket("/keyed/{key}")
async def connect(key: str, socket: WebSocket) -> None:
    await rooms.accept(key, socket, None)


@app.post("/visit/{first}/{end}")
async def visit(first: int, end: int) -> None:
    async def work() -> None:
        for number in numbers:
            visitor = Visitor()
            await rooms.accept(str(number), visitor, None)
            assert visitor.answer.result() == EDIT, visitor.answer.result()

    numbers = iter(range(first, end))
    await asyncio.gather(*(work() for _ in range(VISITORS)))


@app.get("/instances")
async def instances() -> int:
    return Room.instances


# Thousands of sockets exceed the usual limit of open files. Node.js raises that by itself.
_, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))

app.add_middleware(ShardMiddleware, shards=leasehold.join(kinds=[kind]))
settings = {"ws_ping_timeout": None, "ws_per_message_deflate": False, "ws_max_size": 1024 * 1024}
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning", **settings)
