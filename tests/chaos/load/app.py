"""A healthy service with a rate limiter before Leasehold's middleware. The gateway finds the key if WAY is `rooms`.

    POST /WAY/KEY/add       counts a call
    POST /WAY/KEY/compute   the same after 2 ms of computing, with a timeout of 1.5 s
    /rooms/KEY/echo         a WebSocket that greets, and then returns each message
    /rooms/KEY/chat?user=U  a chat that sends the whole list of users to all, at each arrival and departure

While the file LIMITER_FILE holds a status, the limiter answers with it beyond ten requests in two seconds.
MOST_CONNECTIONS sets uvicorn's `limit_concurrency`.
"""

import json
import os
import time
from pathlib import Path

import fastapi
import leasehold.asgi
import uvicorn
from starlette.types import Receive, Scope, Send

ALLOWED, WINDOW_S = 10, 2
COMPUTE_S, TIMEOUT_S = 0.002, 1.5

counters = leasehold.Kind("counter", initial=int)
echoes = leasehold.Kind("echo", initial=int)
chats = leasehold.Kind("chat", initial=int)


@counters.method
def add(counter: leasehold.Turn[int]) -> int:
    counter.state += 1
    return counter.state


@counters.method
def compute(counter: leasehold.Turn[int]) -> int:
    end = time.thread_time() + COMPUTE_S
    while time.thread_time() < end:
        pass
    counter.state += 1
    return counter.state


class Echo(leasehold.Live[str]):
    def connect(self, connection: leasehold.Connection[str]) -> None:
        connection.send("hello")

    def message(self, connection: leasehold.Connection[str], data: str | bytes) -> None:
        connection.send(data)


class Chat(leasehold.Live[str]):
    def connect(self, connection: leasehold.Connection[str]) -> None:
        self.show_users()

    def disconnect(self, connection: leasehold.Connection[str]) -> None:
        self.show_users()

    def message(self, connection: leasehold.Connection[str], data: str | bytes) -> None:
        self.broadcast(data)

    def show_users(self) -> None:
        self.broadcast(json.dumps({"online": [it.value for it in self.connections]}))


LIVE = {"echo": echoes.live(Echo), "chat": chats.live(Chat)}
app = fastapi.FastAPI()
app.add_middleware(leasehold.asgi.ShardMiddleware, shards=leasehold.join(kinds=[counters, echoes, chats]))


@app.post("/{way}/{key}/{work}")
async def run(key: str, work: str) -> fastapi.Response:
    try:
        count = await (compute.call(key, timeout=TIMEOUT_S) if work == "compute" else add.call(key))
    except leasehold.LeaseholdError as error:
        return fastapi.Response(str(error), 500)
    return fastapi.Response(str(count))


@app.websocket("/rooms/{key}/{kind}")
async def socket(websocket: fastapi.WebSocket, key: str, kind: str, user: str = "") -> None:
    await LIVE[kind].accept(key, websocket, user)


class Limiter:
    def __init__(self, file: Path) -> None:
        self.file = file
        self.window = 0.0
        self.requests = 0
        self.status = ""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if (window := time.monotonic() // WINDOW_S) != self.window:
            self.window = window
            self.requests = 0
            self.status = self.file.read_text()

        self.requests += 1
        if self.status and self.requests > ALLOWED:
            await fastapi.Response("slow down", int(self.status))(scope, receive, send)
        else:
            await app(scope, receive, send)


uvicorn.run(
    Limiter(Path(os.environ["LIMITER_FILE"])),
    host=os.environ["HOST"],
    port=int(os.environ["PORT"]),
    log_level="error",
    limit_concurrency=int(os.environ.get("MOST_CONNECTIONS", "0")) or None,
)
