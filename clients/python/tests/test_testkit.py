"""What the testkit does for objects beyond the contract: its defaults, its own steps, and its cost."""

import asyncio
import time
from contextlib import asynccontextmanager, suppress

import leasehold
import pytest
from contract_boxes import Boxes
from leasehold.testkit import TestShards, without_manager
from simulated_clock import simulate_time
from support import forever, until
from web import key_on

WAITS = [["start", "once", [["mark", "$attempt"], ["wait", "go"], ["mark", "ends"], ["return", [["note", 1]]]]]]


@asynccontextmanager
async def opened(shard_count=1, **options):
    boxes = Boxes([["mark", "$now"]])
    async with TestShards(shard_count=shard_count, kinds=[boxes.kind], **options) as test:
        await test.assign_all()
        boxes.start = boxes.kind.now()
        yield test, boxes


def joining(boxes):
    return leasehold.join("manager.invalid:1", name="a", store="sqlite:unused", kinds=[boxes.kind])


@pytest.mark.parametrize(("options", "due"), [({}, 1000), ({"exact_time": True}, 5)])
async def m13_the_clock_stops_at_an_alarm_only_with_exact_time(options, due):
    boxes = Boxes([["mark", "$now"]])
    with without_manager(joining(boxes), 1, **options) as test:
        async with test:
            boxes.start = boxes.kind.now()
            await boxes.open("a", [["alarm", 5]])
            await test.advance(1)
    assert boxes.marks == [due]


async def m13_timers_and_alarms_of_a_shard_that_is_away_run_when_it_returns():
    async with opened(2, exact_time=True) as (test, boxes):
        here, away = (key_on(test.shards, shard) for shard in (0, 1))
        for ms in range(1, 31):
            await boxes.open(here, [["send", key, [["mark", 1]], {"after": ms}] for key in (here, away)])
            await boxes.open(f"key {ms}", [["alarm", ms]])
        await test.revoke(1)
        await test.advance(1)
        await test.assign(1)
        await test.advance()
        assert len(boxes.marks) == 90


async def j8_a_step_that_waits_in_vain_names_the_task_and_the_end_of_the_test_signals_it():
    async with opened() as (test, boxes):
        await boxes.open("a", WAITS)
        await until(lambda: boxes.marks)
        test._timeout = 0.01
        with pytest.raises(TimeoutError, match='the task box.once of "a" .* wait_for_tasks=False'):
            await test.deliver()
        await test.deliver(wait_for_tasks=False)
        with pytest.raises(TypeError, match="kind must be"):
            await test.interrupt_tasks("box", "a")
    await until(lambda: boxes.marks == [1, "stopped"])


async def j4_a_timeout_stands_still_while_the_attempts_call_waits_for_an_owner():
    async with opened() as (test, boxes):
        await boxes.open(
            "a", [["start", "once", [["wait", "go"], ["own_call", [["give", "$now"]]], ["wait", "never"]]]]
        )
        await test.deliver(wait_for_tasks=False)
        await test.revoke(0)
        boxes.flags["go"].set()
        await test.advance(3600)
        await test.assign(0)
        assert await until(lambda: boxes.marks) == [3_600_000]
        # The call itself is charged up to a second.
        for seconds, failures in ((298, 0), (2, 1)):
            await test.advance(seconds, wait_for_tasks=False)
            assert len(await boxes.kind.read("a")) == failures


async def j8_the_clock_waits_until_the_functions_of_new_attempts_have_begun():
    began_at = []
    async with opened() as (test, boxes):

        @boxes.kind.task()
        async def blocks(task):
            began_at.append(boxes.since_start(boxes.kind.now()))
            time.sleep(0.01)  # noqa: ASYNC251 - This uses up the slice, so that the next attempt must wait.
            await forever()

        async with boxes.kind.open("a") as box:
            for _ in range(5):
                blocks.start(box)
        await test.advance(60, wait_for_tasks=False)
        assert began_at == [0] * 5


async def j8_real_time_does_not_count_against_the_timeout_of_a_task():
    ended = []
    async with opened() as (test, boxes):

        @boxes.kind.task(timeout=0.01)
        async def sleeps(task):
            await asyncio.sleep(0.3)
            ended.append(task.attempt)

        async with boxes.kind.open("a") as box:
            sleeps.start(box)
        await test.advance(60)
        assert ended == [1]


async def m13_the_clock_can_be_moved_between_two_joins():
    boxes = Boxes([])
    with without_manager(joining(boxes), 1) as test:
        async with test:
            await boxes.open("a", [["send", "a", [["note", 1]], {"after": 500}]])
        await test.advance(1)
        async with test:
            await test.deliver()
            assert await boxes.kind.read("a") == [1]


async def j5_case_102_a_task_begins_again_when_the_application_joins_anew():
    boxes = Boxes([])
    with without_manager(joining(boxes), 1) as test:
        async with test:
            await boxes.open("a", WAITS)
            await until(lambda: boxes.marks)
        boxes.flags["go"].set()
        async with test:
            await test.deliver()
            assert (boxes.marks, await boxes.kind.read("a")) == ([1, "stopped", 2, "ends"], [1])


async def j6_a_function_that_ignores_its_signal_loses_its_slot(monkeypatch):
    simulate_time(monkeypatch)
    begun, gate = [], asyncio.Event()
    async with opened() as (test, boxes):

        @boxes.kind.task(limit=1)
        async def stubborn(task):
            begun.append(task.attempt)
            if task.attempt == 1:
                with suppress(asyncio.CancelledError):
                    await forever()
                await gate.wait()

        async with boxes.kind.open("a") as box:
            stubborn.start(box)
        await until(lambda: begun)
        await test.interrupt_tasks(boxes.kind, "a")
        await until(lambda: len(begun) > 1)
        assert begun == [1, 2]
        gate.set()
