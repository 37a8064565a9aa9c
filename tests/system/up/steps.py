"""Blocks and a live object that end as they are told.

`POST /rooms/KEY/HOW` opens a block, which ends as `refuse`, `fail` or `alarm` says, or else succeeds. `alarm` sets an
alarm, whose callback opens a block too. A WebSocket at `/rooms/KEY` is sent `welcome`, and then hears its own messages.
The message `fail` fails its handler, and `unsavable` the next save. The key `locked` refuses its load.
"""

import os
from typing import Any

import fastapi
import leasehold.asgi
import uvicorn


async def on_alarm(key: str) -> None:
    async with rooms.open(key) as room:
        room.state["text"] = "alarmed"


rooms = leasehold.Kind("room", initial=dict, on_alarm=on_alarm)


class Echo(leasehold.Live[None]):
    def load(self, room: leasehold.Turn[Any]) -> None:
        if room.key == "locked":
            raise leasehold.Rejected("as ordered")
        self.text = ""

    def save(self, room: leasehold.Turn[Any]) -> None:
        if self.text == "unsavable":
            raise ValueError("the save fails as ordered")
        room.state["text"] = self.text

    def connect(self, connection: leasehold.Connection[None]) -> None:
        connection.send("welcome")

    def message(self, connection: leasehold.Connection[None], data: str | bytes) -> None:
        if data == "fail":
            raise ValueError("the message fails as ordered")
        self.text = str(data)
        self.changed()
        connection.send(data)


live = rooms.live(Echo)
app = fastapi.FastAPI()
app.add_middleware(leasehold.asgi.ShardMiddleware, shards=leasehold.join(kinds=[rooms]))


@app.post("/rooms/{key}/{how}")
async def block(key: str, how: str) -> None:
    async with rooms.open(key) as room:
        if how == "refuse":
            raise fastapi.HTTPException(404)
        if how == "fail":
            raise ValueError("the block fails as ordered")
        if how == "alarm":
            room.alarm = room.now()


@app.websocket("/rooms/{key}")
async def socket(websocket: fastapi.WebSocket, key: str) -> None:
    await live.accept(key, websocket, None)


uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")
