"""M15: background work leaves time for callers. The tests count what has run, and measure no delay."""

import asyncio
import time
from contextlib import asynccontextmanager
from itertools import pairwise
from unittest.mock import Mock

import pytest
from leasehold import Kind
from leasehold._objects import scheduler
from leasehold._objects.owner import access
from rooms import opened, run
from support import until

COUNT, BLOCK_S = 100, 0.01
every_form = pytest.mark.parametrize("form", ["plain", "late", "alarm", "task"])


class Burst:
    def __init__(self):
        # When each piece of work began and ended.
        self.done, self.block_s = [], BLOCK_S
        self.kind = Kind("job", initial=int, on_alarm=self._on_alarm)
        self.plain = self.kind.method(name="plain")(self._block)
        self.late = self.kind.method(name="late")(self._block_late)
        self.task = self.kind.task(name="task")(self._block_late)
        self.count = self.kind.method(name="count")(self._count)

    def _block(self, _):
        began = time.monotonic()
        time.sleep(self.block_s)
        self.done.append((began, time.monotonic()))

    async def _block_late(self, turn):
        await asyncio.sleep(0)
        self._block(turn)

    async def _on_alarm(self, key):
        async with self.kind.open(key) as turn:
            await self._block_late(turn)

    def _count(self, turn):
        turn.state = len(self.done)
        return turn.state


@asynccontextmanager
async def bursting(form, key=None):
    burst = Burst()
    async with opened(burst.kind) as shop:
        due = burst.kind.now().replace(year=9000, day=1)
        for number in map(str, range(COUNT)):
            async with burst.kind.open(number) as turn:
                if form == "alarm":
                    turn.alarm = due
                elif form == "task":
                    burst.task.start(turn, at=due)
                elif form != "message":
                    turn.send(getattr(burst, form), key or number, at=due)
        if form == "message":
            await asyncio.gather(*(run(lambda it: it.send(burst.plain, key), str(n)) for n in range(COUNT)))
        burst.due_at = scheduler.now()
        advancing = asyncio.create_task(shop.test.advance(due - burst.kind.now()))
        await until(lambda: burst.done)
        yield burst
        burst.block_s = 0
        await advancing
        assert len(burst.done) == COUNT


@every_form
async def m15_a_call_does_not_wait_for_a_burst_even_if_its_key_is_last_in_it(form):
    async with bursting(form) as burst:
        assert await burst.count.call(str(COUNT - 1)) < COUNT / 2


@pytest.mark.parametrize("form", ["plain", "late", "message"])
async def m15_callers_and_the_backlog_of_their_key_take_turns(form, monkeypatch):
    monkeypatch.setattr(access, "OVERTAKE_S", 0)
    async with bursting(form, "hot") as burst:
        counts = [await burst.count.call("hot") for _ in range(3)]
        assert counts[0] < counts[-1] < COUNT / 2


@every_form
async def m15_the_message_of_another_method_does_not_wait_for_a_burst(form):
    async with bursting(form) as burst:
        await run(lambda it: it.send(burst.count, "other"))
        seen = burst.kind.watch("other")
        assert (await anext(seen) or await anext(seen)) < COUNT / 2
        await seen.aclose()


@every_form
async def m15_background_work_leaves_active_callers_half_the_time(form, monkeypatch):
    monkeypatch.setattr(scheduler, "ACTIVE_S", 600)
    async with bursting(form) as burst:
        await until(lambda: len(burst.done) > 10)
        assert sum(later[0] - earlier[1] for earlier, later in pairwise(burst.done[:11])) > 9 * BLOCK_S


async def m15_the_blocks_of_alarms_do_not_count_as_callers():
    async with bursting("alarm") as burst:
        callers = scheduler.Latest.caller
    assert callers == scheduler.Latest.caller < burst.due_at


async def m15_a_hand_over_does_not_wait_for_runs_that_have_not_begun():
    burst = Burst()
    async with opened(burst.kind) as shop:
        await run(lambda it: [it.send(burst.plain, str(n)) for n in range(COUNT)])
        await until(lambda: burst.done)
        assert (await shop.test.revoke(0)).handed_over and len(burst.done) < COUNT / 2
        burst.block_s = 0
        await shop.test.assign(0)
        await shop.test.deliver()
        assert len(burst.done) == COUNT


@pytest.mark.parametrize("block_s", [0, BLOCK_S])
@pytest.mark.parametrize(("waited_ms", "order"), [(999, [1, 2, 3, None]), (1000, [1, None, 2, 99])])
async def m15_what_falls_due_now_takes_turns_with_a_backlog(block_s, waited_ms, order):
    now_ms, begun = 100, []
    shared = scheduler.Scheduler(lambda: now_ms, Mock(must_wait=lambda: False, defers=lambda _: False))

    async def work(due):
        job = scheduler.Job(shared, "method", due)
        await job.wait()
        while not job.may_run():
            await job.wait()
        begun.append(due)
        job.charge(scheduler.now() - block_s)

    done = asyncio.gather(*map(work, [1, 2, 3, None, 99, *range(4, 20)]))
    await asyncio.sleep(0)
    now_ms += waited_ms
    await done
    assert begun[:4] == order
