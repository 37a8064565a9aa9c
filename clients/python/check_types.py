"""What mypy says about a user's methods, tasks, tables and live objects. `make lint` checks it; nothing runs it.

Each `type: ignore` marks a mistake that mypy must find. If mypy misses the mistake, it reports the ignore as unused,
and the check fails.
"""

from collections.abc import AsyncGenerator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, assert_type

import leasehold
from leasehold import Connection, Cursor, Task, TaskDefinition, TaskFailure, TaskWithOutput, Turn
from leasehold.testkit import TestShards
from starlette.websockets import WebSocket


@dataclass
class Room:
    topic: str = ""


@dataclass
class Line:
    text: str


rooms = leasehold.Kind("room", initial=Room)
users = leasehold.Kind("user", initial=int)


@rooms.method
def say(room: Turn[Room], user: str, line: Line) -> int:
    room.send(award, user, 1)
    room.send(tidy, room.key, after=timedelta(days=30), name="tidy")
    room.send(award, user, "1")  # type: ignore[misc]
    room.send(award, user)  # type: ignore[misc]
    room.log("chat", Line).append("text")  # type: ignore[arg-type]
    return room.log("chat", Line).append(line)


@rooms.method(name="tidy.v2")
async def tidy(room: Turn[Room]) -> list[Line]:
    assert_type(await room.map("here", float).get("ann"), float | None)
    assert_type(await room.map("here", float).get("ann", default=0.0), float)
    await room.log("chat").get("ann")  # type: ignore[call-overload]
    return [line for _, line in await room.log("chat", Line).page()]


@users.method
def award(user: Turn[int], points: int) -> None:
    user.state += points


@users.method
def bonus(user: Turn[int], reason: str, points: int = 1) -> None:
    award.function(user, points)


@users.method  # type: ignore[arg-type]
def of_another_kind(room: Turn[Room]) -> None: ...


@rooms.method(must_exist=True)
def summed_up(room: Turn[Room], summary: str) -> None:
    assert_type(sum_up, TaskDefinition[int])
    sum_up.start(room, 10, after=timedelta(hours=1), name="summary")
    sum_up.start(room, "10")  # type: ignore[arg-type]
    export.start(room, b"")
    export.start(room)  # type: ignore[call-arg]
    room.send(sum_up, room.key, 10)  # type: ignore[arg-type]


@rooms.method
def gave_up(room: Turn[Room], failure: TaskFailure) -> None:
    assert_type(failure.code, str | None)


@rooms.task(tries=3, then=summed_up, on_failure=gave_up)
async def sum_up(task: Task, lines: int) -> str:
    assert_type(await task.call(say, "bot", Line("hi")), int)
    await task.call(say, "bot", "hi")  # type: ignore[misc]
    return task.id


@rooms.task
def export(task: Task, header: bytes) -> None:
    assert_type(task.call_blocking(tidy), list[Line])


@rooms.task(then=summed_up)
def in_a_thread(task: Task) -> str:
    return task.key


@rooms.task(limit=1)
async def without_then(task: Task) -> None: ...


@rooms.task(then=summed_up)  # type: ignore[arg-type]
async def with_another_result(task: Task) -> None: ...


@rooms.task(on_failure=summed_up)  # type: ignore[arg-type]
async def with_another_failure(task: Task) -> None: ...


@rooms.task(output=Line, then=summed_up)
async def narrate(task: Task, lines: int) -> str:
    await task.emit(Line("hi"))
    return ""


@rooms.task(output=Line | int, keep_output=timedelta(days=1))
def with_a_union(task: Task) -> None: ...


@rooms.task(output=str, then=summed_up)  # type: ignore[arg-type]
async def with_an_output_and_another_result(task: Task) -> None: ...


async def outputs(room: Turn[Room]) -> None:
    assert_type(narrate, TaskWithOutput[Line, int])
    assert_type(with_a_union.output("lobby", id="1"), leasehold.OutputReader[Any])
    assert_type(narrate.start(room, 10), str)
    narrate.start(room, "10")  # type: ignore[arg-type]
    sum_up.output("lobby", name="summary")  # type: ignore[attr-defined]
    async for event in await narrate.output("lobby", name="story"):
        if event.type == "item":
            assert_type(event.value, Line)
        elif event.type == "end":
            assert_type(event.failure, TaskFailure | None)
        else:
            assert_type(event.attempt, int)


@dataclass
class Full:
    seats: int


@rooms.method(refusal=Full)
def enter(room: Turn[Room], user: str) -> int:
    room.send(enter, "annex", user)
    room.send(enter, "annex", 1)  # type: ignore[misc]
    raise leasehold.Rejected("the room is full", code="FULL", data=Full(8))


@rooms.method(refusal=Full | str, must_exist=True)
async def knock(room: Turn[Room], summary: str) -> list[tuple[str, float]]:
    async for entry in room.log("chat", Line).items(after=3, reverse=True):
        assert_type(entry, tuple[int, Line])
    await room.map("here", float).all(after=3)  # type: ignore[arg-type]
    return await room.map("here", float).all()


@rooms.task(then=knock)
async def with_a_then_that_refuses(task: Task) -> str:
    assert_type(await task.call(enter, "bot"), int)
    return ""


async def refusals(error: leasehold.ObjectError) -> None:
    assert_type(enter, leasehold.MethodWithRefusal[Full, str, int])
    assert_type(await enter.call("lobby", "ann"), int)
    assert_type(await knock.call("lobby", "hi"), list[tuple[str, float]])
    await enter.call("lobby", 1)  # type: ignore[arg-type]
    assert_type(enter.refusal_of(error), Full | None)
    assert_type(knock.refusal_of(error), Any | None)
    say.refusal_of(error)  # type: ignore[attr-defined]
    assert_type(error.too_large, bool)


async def calls() -> None:
    assert_type(await say.call("lobby", "ann", Line("hi"), idempotency_key="1"), int)
    assert_type(await tidy.call("lobby"), list[Line])
    assert_type(tidy.call_blocking("lobby", timeout=5), list[Line])
    await bonus.call("ann", "welcome", 5)
    await say.call("lobby", "ann", "hi")  # type: ignore[arg-type]
    await say.call("lobby", "ann")  # type: ignore[call-arg]


async def reads() -> None:
    assert_type(await rooms.keys(after="a"), list[str])
    lobby = rooms.at("lobby")
    assert_type(await lobby.read(), Room)
    assert_type(await lobby.read_cached(), Room)
    assert_type(await anext(lobby.watch()), Room)
    assert_type(await anext(lobby.log("chat", Line).follow()), tuple[Cursor, Line])
    assert_type(await anext(await lobby.log("chat", Line).follow()), tuple[Cursor, Line])
    lines: AsyncGenerator[tuple[Cursor, Line], None] = lobby.log("chat", Line).follow()
    await lines.aclose()
    async for entry in lobby.log("chat", Line).follow():
        assert_type(entry, tuple[Cursor, Line])
    assert_type(lobby.map("here").page_blocking(), list[tuple[str, Any]])
    assert_type(await anext(lobby.map("here", float).items()), tuple[str, float])
    assert_type(await lobby.log("chat", Line).all(before=9), list[tuple[int, Line]])
    assert_type(lobby.map("here", float).all_blocking(), list[tuple[str, float]])
    async for page in await lobby.log("chat", Line).follow_pages(last=5):
        assert_type(page, leasehold.LogPage[Line])
        assert_type(page.entries, list[tuple[Cursor, Line]])


class Chat(leasehold.Live[str]):
    async def load(self, room: Turn[Room]) -> None:
        self.lines = [line for _, line in await room.log("chat", Line).all()]
        self.on_end(self.lines.clear)

    def save(self, room: Turn[Room]) -> None:
        room.publish(Line("saved"))

    def connect(self, connection: Connection[str]) -> None:
        assert_type([it.value for it in self.connections], list[str])
        self.broadcast("hi", exclude=connection)
        connection.send({"text": "hi"})  # type: ignore[arg-type]

    async def message(self, connection: Connection[str], data: str | bytes) -> None:
        await say.call(self.key, connection.value, Line(str(data)))

    async def count(self) -> int:
        return len(self.lines)


class WithMistakes(leasehold.Live[str]):
    async def save(self, room: Turn[Room]) -> None: ...  # type: ignore[override]
    def connect(self, connection: Connection[int]) -> None: ...  # type: ignore[override]
    def message(self, connection: Connection[str], data: str) -> None: ...  # type: ignore[override]


class EventStream:
    async def send(self, data: str | bytes) -> None: ...
    async def close(self, code: int, reason: str) -> None: ...


async def live_objects(socket: WebSocket, test: TestShards[None]) -> None:
    chats = rooms.live(Chat, must_exist=True, idle=0.5)
    assert_type(chats, leasehold.LiveObjects[Chat])
    users.live(Line)  # type: ignore[type-var]
    await chats.accept("lobby", socket, "ann")
    await chats.accept("lobby", EventStream(), "ann")
    await chats.accept("lobby", socket, 1)  # type: ignore[arg-type]
    await chats.accept("lobby", Line("hi"), "ann")  # type: ignore[arg-type]
    assert_type(await chats.use("lobby", lambda chat: chat.lines[0]), Line)
    assert_type(await chats.use("lobby", Chat.count), int)
    assert_type(await test.connect(chats, "lobby", "ann").receive(), str | bytes)
    test.connect(chats, "lobby", 1)  # type: ignore[misc]


lines = leasehold.Table("lines", Line)


@rooms.table("topics", key="room")
def topic(key: str, room: Room) -> Line | None:
    return Line(room.topic)


@users.table("topics", key="room")  # type: ignore[arg-type]
def topic_of_another_kind(key: str, room: Room) -> list[Line]:
    return []


def rows_have_the_type_of_their_table(room: Turn[Room], error: leasehold.ConstraintViolated) -> None:
    assert_type(lines, leasehold.Table[Line])
    assert_type(topic("lobby", Room()), Line | None)
    assert_type(leasehold.Kind("room", initial=Room, inserts=[lines]), leasehold.Kind[Room])
    assert_type(error.sort, Literal["unique", "foreign_key", "check", "not_null", "exclusion"])
    room.insert(lines, Line("hi"))
    room.insert(lines, Room())  # type: ignore[misc]
    room.insert("lines", Line("hi"))  # type: ignore[arg-type]


def kinds_of_different_states_make_one_list() -> None:
    assert_type(leasehold.join("m:1", address="a:1", store="sqlite:a", kinds=[rooms, users]), leasehold.Shards[None])
    assert_type(leasehold.connect("m:1", store="sqlite:a", kinds=[rooms, users]), leasehold.Worker)
    assert_type(leasehold.join(), leasehold.Shards[None])
    assert_type(leasehold.connect(kinds=[rooms]), leasehold.Worker)
    assert_type(TestShards(kinds=[rooms, users]), TestShards[None])


def one_option_makes_everything_strict() -> None:
    leasehold.join(kinds=[rooms], strict=True)
    leasehold.connect(kinds=[rooms], strict=True)
    TestShards(kinds=[rooms], strict=True)
    leasehold.join(strict="yes")  # type: ignore[call-overload]
