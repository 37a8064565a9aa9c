"""Rooms whose edits can stop their process. A room's state is the list of its edits.

An edit is words with dots between them. Each word of `ACTS` is carried out in turn, and the others are only names. An
edit that begins with `on-load.` is harmless until the room's live instance loads.

| Request | What it does |
| --- | --- |
| `GET /rooms/KEY` | Answers `{"edits": […], "unit": UNIT}`. |
| `POST /rooms/KEY/method/EDIT`, `…/open/EDIT` | Makes the edit in the method `edit`, or in a block. |
| A WebSocket at `/rooms/KEY/socket` | Makes each message an edit, and sends it back once it is stored. |
| `POST /rooms/KEY/relay/EDIT` | Makes the edit twice: by a message and by a timer. |
| `POST /rooms/KEY/linger/-` | Starts a task and an alarm that wait for ever. |
| `POST /rooms/KEY/crowd/MS` | Opens the room, waits until that Unix time, and then takes a short step. |
| `POST /rooms/KEY/stall/MS` | Blocks the event loop for so long, in code of no key. |

| Variable | Meaning |
| --- | --- |
| `EVENTS` | A file that gets the line `WHAT PID` before each fault, and when a task or an alarm begins |
| `MENDED` | No word has an effect. |
| `NO_HOLDS` | Turns `hold_keys` off. |
| `SETUP` | `uvloop`, or `thread` for an event loop that is not on the main thread |
"""

import asyncio
import ctypes
import os
import re
import signal
import threading
import time
from collections.abc import Callable

import fastapi
import leasehold.asgi
import uvicorn

ON_LOAD = "on-load."
BRIEF_S = 0.2
CROWD_STEP_S = 0.5
SLOW_S = 4
COMPUTE_S = 0.5
FOR_EVER_S = 1e6
SETUP = os.environ.get("SETUP")

Room = leasehold.Turn[list[str]]

is_in_brief_step = threading.Event()


def note(event: str) -> None:
    with open(os.environ["EVENTS"], "a") as events:
        events.write(f"{event} {os.getpid()}\n")


def block(seconds: float) -> None:
    """Keeps the event loop from running, and leaves the processor to others."""
    time.sleep(seconds)


def loop() -> None:
    note("fault")
    while True:
        pass


def hang() -> None:
    note("fault")
    time.sleep(FOR_EVER_S)


def compute() -> None:
    until = time.thread_time() + COMPUTE_S
    while time.thread_time() < until:
        pass


def brief() -> None:
    is_in_brief_step.set()
    block(BRIEF_S)
    is_in_brief_step.clear()


def segfault() -> None:
    note("fault")
    ctypes.CDLL(None).strlen(None)


def segfault_in_thread() -> None:
    """The thread faults while another edit takes its brief step."""

    def run() -> None:
        is_in_brief_step.wait()
        segfault()

    threading.Thread(target=run, daemon=True).start()


def crash() -> None:
    note("fault")
    os._exit(3)


def regex() -> None:
    note("fault")
    re.compile(r"(a+)+$").match("a" * 64 + "!")


ACTS: dict[str, Callable[[], None]] = {
    "loop": loop,
    "hang": hang,
    "crash": crash,
    "segfault": segfault,
    "segfault-in-thread": segfault_in_thread,
    "regex": regex,
    "brief": brief,
    "compute": compute,
    "slow": lambda: block(SLOW_S),
}


def carry_out(text: str) -> None:
    if "MENDED" in os.environ or text.startswith(ON_LOAD):
        return
    for word in text.split("."):
        if word in ACTS:
            ACTS[word]()


async def wait_for_ever(event: str) -> None:
    note(event)
    await asyncio.Event().wait()


async def ring(_: str) -> None:
    await wait_for_ever("alarm")


rooms = leasehold.Kind("room", initial=list, on_alarm=ring)


@rooms.method
def edit(room: Room, text: str) -> None:
    carry_out(text)
    room.state.append(text)


@rooms.method
def relay(room: Room, text: str) -> None:
    room.send(edit, room.key, text)
    room.send(edit, room.key, text, at=room.now())


@rooms.task
async def wait(_: leasehold.Task) -> None:
    await wait_for_ever("task")


@rooms.method
def linger(room: Room) -> None:
    wait.start(room)
    room.alarm = room.now()


class Editor(leasehold.Live[None]):
    async def load(self, room: Room) -> None:
        self.unsaved: list[str] = []
        for text in room.state:
            if text.startswith(ON_LOAD):
                carry_out(text.removeprefix(ON_LOAD))

    def save(self, room: Room) -> None:
        room.state += self.unsaved
        self.unsaved = []

    def message(self, connection: leasehold.Connection[None], data: str | bytes) -> None:
        carry_out(str(data))
        self.unsaved.append(str(data))
        self.changed()
        connection.send(data)


live = rooms.live(Editor)
routes = fastapi.APIRouter()


@routes.get("/rooms/{key}")
async def read(key: str) -> dict[str, object]:
    return {"edits": await rooms.at(key).read(), "unit": os.environ["UNIT"]}


@routes.post("/rooms/{key}/{action}/{text}")
async def act(key: str, action: str, text: str) -> None:
    match action:
        case "method":
            await edit.call(key, text)
        case "relay":
            await relay.call(key, text)
        case "linger":
            await linger.call(key)
        case "open":
            async with rooms.open(key) as room:
                carry_out(text)
                room.state.append(text)
        case "crowd":
            async with rooms.open(key):
                await asyncio.sleep(int(text) / 1000 - time.time())
                block(CROWD_STEP_S)
        case "stall":
            block(int(text) / 1000)
        case _:
            raise fastapi.HTTPException(404)


@routes.websocket("/rooms/{key}/socket")
async def socket(websocket: fastapi.WebSocket, key: str) -> None:
    await live.accept(key, websocket, None)


def serve(app: fastapi.FastAPI) -> None:
    options = {"hold_keys": False} if "NO_HOLDS" in os.environ else {}
    app.add_middleware(leasehold.asgi.ShardMiddleware, shards=leasehold.join(kinds=[rooms], **options))
    app.include_router(routes)

    address = {"host": os.environ["HOST"], "port": int(os.environ["PORT"])}
    config = uvicorn.Config(app, **address, loop="uvloop" if SETUP == "uvloop" else "asyncio", log_level="warning")
    server = uvicorn.Server(config)
    if SETUP != "thread":
        server.run()
        return

    signal.signal(signal.SIGTERM, server.handle_exit)
    thread = threading.Thread(target=server.run)
    thread.start()
    thread.join()


if __name__ == "__main__":
    serve(fastapi.FastAPI())
