"""Takes the steps of a scenario of tests/contract on the testkit. Its README has the format."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager
from typing import Any

import pytest
from contract_boxes import MS, Boxes, collection
from contract_live import STEP_S, Rooms
from contract_tables import DDL, Broken
from leasehold import LeaseholdError
from leasehold.testkit import TestShards
from simulated_clock import simulate_time
from support import until

Json = dict[str, Any]

# How long a step of a scenario with a pace may wait.
PACED_STEP_S = 20
# How long a step may take in real time. One runs 1,100 timers, which a busy machine needs a minute for.
REAL_STEP_S = 300


async def take(reader, count):
    async with aclosing(reader):
        return [it async for it in reader] if count is None else [await anext(reader) for _ in range(count)]


def described(event):
    if event.type == "end":
        return {"end": event.status, "error": event.failure and event.failure.error}
    return {"item": event.value} if event.type == "item" else {"restart": event.attempt}


async def read_output(boxes, key, step):
    task_id = boxes.started[step["started"] - 1] if "started" in step else None
    after = boxes.cursor if step.get("resume") else step.get("after")
    reader = boxes.tasks[step.get("task", "stream")].output(key, name=step.get("name"), id=task_id, after=after)
    events = await take(reader, step.get("take"))
    boxes.cursor = events[-1].cursor
    return list(map(described, events))


async def catch_up(box, step):
    count = 0
    script = step["do"]
    async with aclosing(collection(box, step["of"]).follow_pages()) as pages:
        async for page in pages:
            count += len(page.entries)
            if page.caught_up:
                return count
            if script:
                await box.call("run", script)
                script = None
    pytest.fail("the follower has ended")


async def perform(test, boxes, rooms, step):
    kind = boxes.kind
    match step:
        case {"call": key, "do": script}:
            options = {"idempotency_key": step.get("idempotency_key"), "timeout": step.get("timeout", 30_000) / 1000}
            return await kind.at(key).call(step.get("method", "run"), script, **options)
        case {"open": key, "do": script, "idempotency_key": idempotency_key}:
            return await boxes.open_once(key, idempotency_key, script)
        case {"open": key, "do": script}:
            return await boxes.open(key, script)
        case {"late_call": number, "do": script}:
            return await boxes.attempts[number - 1].call(boxes.methods[step.get("method", "run")], script)
        case {"late_emit": number}:
            await boxes.attempts[number - 1].emit(0)
        case {"output": key}:
            return await read_output(boxes, key, step)
        case {"follow": key, "of": of, "after": number, "take": count}:
            return [value for _, value in await take(collection(kind.at(key), of).follow(after=number), count)]
        case {"catch_up": key}:
            return await catch_up(kind.at(key), step)
        case {"bytes": key, "method": method, "parts": parts}:
            return [it.hex() for it in await boxes.methods[method].call(key, [bytes.fromhex(it) for it in parts])]
        case {"read": key}:
            return await kind.at(key).read()
        case {"blobs": key}:
            return [it.hex() for _, it in await kind.at(key).log("blobs", bytes).page()]
        case {"page": key, "of": of}:
            return await collection(kind.at(key), of).page(**step.get("range", {}))
        case {"keys": options}:
            return await kind.keys(**options)
        case {"advance": ms}:
            await test.advance(ms * MS, wait_for_tasks=step.get("wait_for_tasks", True))
        case {"clock": None}:
            return boxes.since_start(kind.now())
        case {"shard": "revoke" | "lose" | "assign" as how}:
            await getattr(test, how)(0)
        case {"lose_commits": commits}:
            for stored in commits:
                test.fail_next_commit(stored=stored)
        case {"kept": None}:
            return [[it.key, it.method, it.code, it.reason] for it in test.kept_messages()]
        case {"interrupt": key}:
            return await test.interrupt_tasks(kind, key)
        case {"sql": text}:
            return test.sql(text, *step.get("with", []))
        case {"set": flag}:
            boxes.flags[flag].set()
        case {"marks": count}:
            await until(lambda: len(boxes.marks) >= count)
            marks, boxes.marks = boxes.marks, []
            return sorted(marks) if step.get("sorted") else marks
        case _:
            return await rooms.perform(step)
    return None


class Hangs(Exception):
    """A step has not ended in its time."""


def code_of(error: BaseException) -> str | None:
    """The code that a scenario expects by `fails`. A block passes its script's own error on, which has none."""
    if isinstance(error, Broken):
        return "METHOD_ERROR"
    return error.code if isinstance(error, LeaseholdError) else None


def numbered_steps(scenario: Json) -> Iterator[tuple[int, Json]]:
    for _ in range(scenario.get("times", 1)):
        yield from enumerate(scenario["steps"], 1)


class Player:
    def __init__(self, test: TestShards, boxes: Boxes, rooms: Rooms, pace_ms: int | None, is_live: bool) -> None:
        self.background: dict[str, asyncio.Task[Any]] = {}
        self._test = test
        self._boxes = boxes
        self._rooms = rooms
        self._pace_ms = pace_ms
        self._is_live = is_live
        self._began = asyncio.get_running_loop().time()

    async def take(self, step: Json) -> Any:
        """Takes a step, and then waits until the next may begin. Returns what the step gives, or raises its error."""
        if "await" in step:
            work = self.background.pop(step["await"])
        else:
            work = asyncio.create_task(perform(self._test, self._boxes, self._rooms, step))

        if "as" in step:
            self.background[step["as"]] = work
            await self._keep_pace()
            return None

        await asyncio.wait([work], timeout=self._patience_for(step))
        if work.cancel():
            raise Hangs
        await self._keep_pace()
        return work.result()

    def _patience_for(self, step: Json) -> float:
        passing_s = step.get("pass", 0) / 1000
        if self._pace_ms is not None:
            return PACED_STEP_S + passing_s
        return STEP_S + passing_s if self._is_live else REAL_STEP_S

    async def _keep_pace(self) -> None:
        if self._pace_ms is not None:
            pace_s = self._pace_ms / 1000
            passed_s = asyncio.get_running_loop().time() - self._began
            await asyncio.sleep(pace_s - passed_s % pace_s)


@asynccontextmanager
async def playing(scenario: Json, monkeypatch: pytest.MonkeyPatch, log: Any, *, is_live: bool) -> AsyncIterator[Player]:
    """Gives the player of a new testkit. `log` has the `records` that are logged meanwhile."""
    pace_ms = scenario.get("pace")
    if is_live or pace_ms is not None:
        simulate_time(monkeypatch)

    boxes = Boxes(scenario.get("on_alarm", []), scenario.get("tables", []))
    ddl = DDL if "tables" in scenario else ""
    test = TestShards(shard_count=1, kinds=[boxes.kind], exact_time=True, ddl=ddl, timeout=REAL_STEP_S)
    rooms = Rooms(test, boxes, scenario.get("live", {}), log)
    async with test, aclosing(rooms):
        await test.assign(0)
        boxes.start = boxes.kind.now()
        yield Player(test, boxes, rooms, pace_ms, is_live)
