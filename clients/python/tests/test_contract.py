"""Plays the scenarios of tests/contract on the testkit. Its README has the format."""

import asyncio
import json
from contextlib import aclosing
from pathlib import Path

import pytest
from contract_boxes import MS, Boxes, collection
from contract_live import STEP_S, Rooms
from leasehold import LeaseholdError
from leasehold.testkit import TestShards
from simulated_clock import simulate_time
from support import PATIENCE_S, until

SCENARIOS = {
    f"{file.stem}: {name}": scenario
    for file in sorted((Path(__file__).parents[3] / "tests/contract").glob("*.json"))
    for name, scenario in json.loads(file.read_bytes()).items()
}
assert SCENARIOS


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
        case {"set": flag}:
            boxes.flags[flag].set()
        case {"marks": count}:
            await until(lambda: len(boxes.marks) >= count)
            marks, boxes.marks = boxes.marks, []
            return sorted(marks) if step.get("sorted") else marks
        case _:
            return await rooms.perform(step)
    return None


def fits(given, expected):
    if isinstance(expected, dict):
        return isinstance(given, dict) and all(it in given and fits(given[it], expected[it]) for it in expected)
    if isinstance(expected, list):
        return isinstance(given, list | tuple) and len(given) == len(expected) and all(map(fits, given, expected))
    return type(given) is type(expected) and given == expected


async def check(step, work):
    if "fails" in step:
        with pytest.raises(LeaseholdError) as raised:
            await work
        assert raised.value.code == step["fails"] and step.get("saying", "") in str(raised.value)
        return
    given = await work
    assert "gives" not in step or fits(given, step["gives"]), f"it gave {given}"
    assert "count" not in step or len(given) == step["count"]


@pytest.mark.parametrize("name", SCENARIOS, ids=list(SCENARIOS))
async def the_testkit_keeps_the_contract(name, monkeypatch, caplog):
    scenario, background = SCENARIOS[name], {}
    is_live = name.startswith("live-")
    if is_live:
        simulate_time(monkeypatch)

    boxes = Boxes(scenario.get("on_alarm", []))
    test = TestShards(shard_count=1, kinds=[boxes.kind], exact_time=True)
    rooms = Rooms(test, boxes, scenario.get("live", {}), caplog)
    async with test, aclosing(rooms):
        await test.assign(0)
        boxes.start = boxes.kind.now()
        for number, step in list(enumerate(scenario["steps"], 1)) * scenario.get("times", 1):
            if "await" in step:
                work = background.pop(step["await"])
            else:
                work = asyncio.create_task(perform(test, boxes, rooms, step))
            if "as" in step:
                background[step["as"]] = work
                continue

            patience = STEP_S + step.get("pass", 0) / 1000 if is_live else 2 * PATIENCE_S
            try:
                await check(step, asyncio.wait_for(work, patience))
            except BaseException as error:
                error.add_note(f"in step {number}: {json.dumps(step)}")
                raise
        assert not background
