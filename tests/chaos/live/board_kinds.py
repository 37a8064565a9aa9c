"""Live boards, whose clients can ask for other turns, slow `connect`s and errors. app.py serves them.

A board is a set of values. A value is `PART.NUMBER`, followed by any flags, each after a dot.

| Part | Is stored in | `load` reads it | `save` writes it |
| --- | --- | --- | --- |
| `state` | The state | Yes | Always, though often unchanged |
| `edits` | A log | Yes | When a client has added to it |
| `notes` | A log | Yes | No |
| `tags` | A map | Yes | No |
| `audit` | A log | No | No |

| Flag | Effect |
| --- | --- |
| `published` | The turn that adds the value publishes it. |
| `events-COUNT` | The save of the value publishes it so often, and sends a message that adds to `audit`. |
| `STEP-ERROR` | That step raises one of `ERRORS`. `load` looks at the last note, `connect` and `disconnect` at the user. |
| `dismissed` | `connect` sends `{"refused": true}` to this user, and closes its connection in the same step. |

`POST /values/KIND/KEY/VALUE` adds a value in a turn of its own. A WebSocket at `/rooms/KEY/KIND?user=USER` gets
`{"snapshot": [VALUE, …]}`, and `{"added": VALUE}` for each edit and event. With `&until=VALUE`, its `connect` first
waits for that value. It may send a value, `ping`, which is answered with `{"present": [USER, …]}`, or `stall`, which
takes the object's turn for a second.

The kind `board` has no handler `event`, and `event_board` has one.
"""

import asyncio
import json
import re
from collections.abc import Callable
from typing import Any, NamedTuple

import fastapi
import leasehold

POLL_S = 0.01
STALL_S = 1
DISMISSED = 4403

Turn = leasehold.Turn[dict[str, list[str]]]


class Panic(BaseException):
    """Like the error of an extension that is written in Rust."""


ERRORS: dict[str, Callable[[], BaseException]] = {
    "ordinary": lambda: RuntimeError("as asked"),
    "rejected": lambda: leasehold.Rejected("as asked"),
    "not_found": lambda: leasehold.NotFound("NOT_FOUND", "as asked"),
    "unusual": lambda: Panic("as asked"),
    "awkward": asyncio.CancelledError,
}


class Guest(NamedTuple):
    user: str
    until: str | None


def flag(text: str, name: str) -> str | None:
    found = re.search(rf"\.{name}-(\w+)", text)
    return found[1] if found else None


def fail_if_asked(step: str, text: str) -> None:
    if error := flag(text, step):
        raise ERRORS[error]()


def add(board: Turn, value: str) -> None:
    part = value.partition(".")[0]
    if part == "state":
        board.state["values"].append(value)
    elif part == "tags":
        board.map(part).put(value, value)
    else:
        board.log(part).append(value)

    if ".published" in value:
        board.publish({"added": value})


async def stall(_: Turn) -> None:
    await asyncio.sleep(STALL_S)


class Board(leasehold.Live[Guest]):
    kind = leasehold.Kind("board", initial=lambda: {"values": []})
    add = kind.method(add)
    stall = kind.method(stall)

    async def load(self, board: Turn) -> None:
        notes = [value for _, value in await board.log("notes").all()]
        if notes:
            fail_if_asked("load", notes[-1])

        others = [*await board.log("edits").all(), *await board.map("tags").all()]
        self.state = list(board.state["values"])
        self.values = {*self.state, *notes, *(value for _, value in others)}
        self.unsaved: list[str] = []

    def save(self, board: Turn) -> None:
        board.state["values"] = list(self.state)
        for value in self.unsaved:
            fail_if_asked("save", value)
            if value.startswith("edits."):
                board.log("edits").append(value)
            if count := flag(value, "events"):
                for _ in range(int(count)):
                    board.publish({"added": value})
                board.send(self.add, self.key, "audit.0")
        self.unsaved = []

    async def connect(self, connection: leasehold.Connection[Guest]) -> None:
        user, until = connection.value
        while until and until not in self.values and connection.is_open:
            await asyncio.sleep(POLL_S)

        fail_if_asked("connect", user)
        if ".dismissed" in user:
            connection.send(json.dumps({"refused": True}))
            connection.close(DISMISSED)
        else:
            connection.send(json.dumps({"snapshot": list(self.values)}))

    async def message(self, connection: leasehold.Connection[Guest], data: str | bytes) -> None:
        text = str(data)
        fail_if_asked("message", text)
        if text == "ping":
            connection.send(json.dumps({"present": [it.value.user for it in self.connections]}))
        elif text == "stall":
            await self.stall.call(self.key)
        else:
            self.unsaved.append(text)
            self.changed()
            self.take(text)

    def disconnect(self, connection: leasehold.Connection[Guest]) -> None:
        fail_if_asked("disconnect", connection.value.user)

    def take(self, value: str) -> None:
        self.values.add(value)
        if value.startswith("state."):
            self.state.append(value)
        self.broadcast(json.dumps({"added": value}))


class EventBoard(Board):
    kind = leasehold.Kind("event_board", initial=lambda: {"values": []})
    add = kind.method(add)
    stall = kind.method(stall)

    def event(self, event: Any) -> None:
        fail_if_asked("event", event["added"])
        self.take(event["added"])


MODELS = {"board": Board, "event_board": EventBoard}
KINDS = [model.kind for model in MODELS.values()]
lives = {name: model.kind.live(model) for name, model in MODELS.items()}
routes = fastapi.APIRouter()


@routes.post("/values/{kind}/{key}/{value}")
async def add_value(kind: str, key: str, value: str) -> None:
    await MODELS[kind].add.call(key, value)


@routes.websocket("/rooms/{key}/{kind}")
async def socket(websocket: fastapi.WebSocket, key: str, kind: str, user: str, until: str | None = None) -> None:
    await lives[kind].accept(key, websocket, Guest(user, until))
