"""Live rooms, each a log of edits. A WebSocket at `/rooms/KEY` sends edits as JSON strings. A room takes each once.

A socket hears `{"instance": ID, "after": N, "entries": [{"edit": EDIT, "instance": ID}, …]}`, which are the entries
after the first N. Its first message has all of them, and each later one has a new edit. An entry names the instance
that saves it.

An instance's id is `UNIT@MS+COUNT`: the variable UNIT, the time at which its load began, and how many entries it read.
With the variable SAVE_DELAY_S, sends do not wait for saves.

It also serves the boards of board_kinds.py.
"""

import json
import os
import time
from typing import Any

import board_kinds
import fastapi
import leasehold.asgi
import uvicorn

STORE_TIMEOUT_S = 2

rooms = leasehold.Kind("room", initial=dict)


class Edits(leasehold.Live[None]):
    async def load(self, room: leasehold.Turn[Any]) -> None:
        began_ms = time.time_ns() // 1_000_000
        self.entries = [entry for _, entry in await room.log("edits").all()]
        self.saved = len(self.entries)
        self.instance = f"{os.environ['UNIT']}@{began_ms}+{self.saved}"

    def save(self, room: leasehold.Turn[Any]) -> None:
        for entry in self.entries[self.saved :]:
            room.log("edits").append(entry)
        self.saved = len(self.entries)

    def connect(self, connection: leasehold.Connection[None]) -> None:
        connection.send(self.news(0))

    def message(self, connection: leasehold.Connection[None], data: str | bytes) -> None:
        edit = json.loads(data)
        if any(entry["edit"] == edit for entry in self.entries):
            return

        after = len(self.entries)
        self.entries.append({"edit": edit, "instance": self.instance})
        # A send must wait whether it comes after the report of the change or before it.
        if after % 2 == 0:
            self.changed()
            self.broadcast(self.news(after))
        else:
            self.broadcast(self.news(after))
            self.changed()

    def news(self, after: int) -> str:
        return json.dumps({"instance": self.instance, "after": after, "entries": self.entries[after:]})


save_delay = os.environ.get("SAVE_DELAY_S")
live = rooms.live(Edits, save_delay=int(save_delay) if save_delay else None)
shards = leasehold.join(kinds=[rooms, *board_kinds.KINDS], store_timeout=STORE_TIMEOUT_S)
app = fastapi.FastAPI()
app.add_middleware(leasehold.asgi.ShardMiddleware, shards=shards)
app.include_router(board_kinds.routes)


@app.websocket("/rooms/{key}")
async def socket(websocket: fastapi.WebSocket, key: str) -> None:
    await live.accept(key, websocket, None)


uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")
