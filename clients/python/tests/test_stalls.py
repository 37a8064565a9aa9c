"""W13: a process that wakes past its deadline asks its holder first. U12: our own steps do not add up to a stall."""

import asyncio
import sys
from contextlib import asynccontextmanager

import pytest
from leasehold import LeaseOver, Lost, NotMine, ObjectError
from leasehold._core import clock
from leasehold.asgi import ShardMiddleware
from support import Recorder, forever, join, scripted, until

OWN = {"0": 7}
ASSIGNED, LOST = ("assigned", 0, 7), ("lost", 0, Lost.LEASE_ENDED)


@pytest.fixture
def stall(monkeypatch):
    """Moves the clock past the deadline, as a blocked event loop does. The holder has all the time for its answer."""
    stalled, real = [], clock.now
    for name, module in list(sys.modules.items()):
        if name.startswith("leasehold.") and getattr(module, "now", None) is real:
            monkeypatch.setattr(module, "now", lambda: real() + sum(stalled))
    monkeypatch.setattr("leasehold._core.stall.WAIT_TICKS", 10_000, raising=False)
    monkeypatch.setattr("leasehold._core.heartbeat.WAIT_TICKS", 10_000)
    return lambda seconds=601: stalled.append(seconds)


@asynccontextmanager
async def serving(**options):
    async with scripted() as holder, join(holder, Recorder(), **options) as shards:
        try:
            await holder.claim()
            holder.say(own=OWN, shard_count=1)
            await holder.claim(have=OWN, loading=None)
            yield holder, shards
        finally:
            holder.lets_go = True


async def asked(holder):
    """Waits for the question, and gives work that wrongly does not wait the turns to run."""
    await holder.claim(resume=True)
    for _ in range(20):
        await asyncio.sleep(0)


def decide(holder, goes_on):
    holder.say(own=OWN, shard_count=1, resumed=[0] if goes_on else [])


async def enter(shards):
    async with shards.enter_shard(0) as entry:
        return entry.epoch, entry.state


async def an_admission_waits_and_the_assignment_goes_on_with_its_epoch_and_memory(stall):
    async with serving() as (holder, shards):
        before = await enter(shards)
        stall()
        calls = [asyncio.create_task(enter(shards)), asyncio.create_task(asyncio.to_thread(enter_in_thread, shards))]
        await asked(holder)
        assert not any(call.done() for call in calls) and not shards.held()
        decide(holder, True)
        assert [state is before[1] for _, state in await asyncio.gather(*calls)] == [True, True]
        await holder.claim(have=OWN, resume=None, fenced=None)
        assert shards.handler.events == [ASSIGNED]


def enter_in_thread(shards):
    with shards.enter_shard(0) as entry:
        return entry.epoch, entry.state


async def only_resumed_revives_an_assignment_and_not_an_earlier_answer_or_own(stall):
    async with serving() as (holder, shards):
        stall()
        call = asyncio.create_task(enter(shards))
        await asked(holder)
        holder.say(own=OWN, shard_count=1)
        decide(holder, False)
        await holder.claim(have={}, fenced=OWN)
        with pytest.raises(NotMine):
            await call
        assert shards.handler.events == [ASSIGNED, LOST]


async def an_answer_that_a_second_stall_outlasted_is_asked_for_again(stall):
    async with serving() as (holder, shards):
        stall()
        call = asyncio.create_task(enter(shards))
        await asked(holder)
        decide(holder, True)
        stall()
        await asked(holder)
        assert not call.done()
        decide(holder, True)
        assert (await call)[0] == 7


async def a_holder_that_does_not_answer_in_time_costs_the_shard(stall, monkeypatch):
    monkeypatch.setattr("leasehold._core.stall.WAIT_TICKS", 1)
    async with serving() as (holder, shards):
        stall()
        with pytest.raises(LeaseOver):
            await shards.handler.leases[0].guard(forever())
        await holder.claim(have={}, resume=None)
        assert shards.handler.events == [ASSIGNED, LOST]


async def a_deadline_that_passes_without_a_stall_is_a_loss_at_once(monkeypatch):
    monkeypatch.setattr("leasehold._core.stall.LATE_S", 600)
    async with serving() as (holder, _):
        holder.say(own=OWN, shard_count=1, valid_ms=100)
        await holder.claim(have={})
        assert not any("resume" in claim for claim in holder.sent("claim"))


@pytest.mark.parametrize("why", ["task", "valid_for", "is_ending"])
async def an_assignment_with_a_task_or_whose_lease_was_seen_as_over_is_lost_at_once(stall, why):
    async with serving() as (holder, shards):
        lease = shards.handler.leases[0]
        if why == "task":
            lease.spawn(forever())
        stall()
        if why != "task":
            assert getattr(lease, why) == (why == "is_ending")
        await until(lambda: LOST in shards.handler.events)
        decide(holder, True)
        await holder.claim(have={}, fenced=OWN)
        assert not lease.valid_for


@pytest.mark.parametrize("goes_on", [True, False])
async def guarded_work_takes_no_step_before_the_answer_even_if_it_is_cancelled(stall, goes_on):
    steps = []

    async def work():
        try:
            async with asyncio.timeout(0):
                stall()
                await forever()
        except TimeoutError:
            steps.append("after the stall")

    async with serving() as (holder, shards):
        guarded = asyncio.create_task(shards.handler.leases[0].guard(work()))
        await asked(holder)
        assert not steps
        decide(holder, goes_on)
        [outcome] = await asyncio.gather(guarded, return_exceptions=True)
        assert outcome is None and steps if goes_on else isinstance(outcome, LeaseOver)


@pytest.mark.parametrize("goes_on", [True, False])
async def the_commit_of_a_turn_that_stalled_waits(stall, goes_on):
    async def add():
        async with counters.open("a") as turn:
            turn.state += 1
            stall()

    async with serving(store="sqlite:unused.db") as (holder, shards):
        counters = shards.objects("counter", initial=lambda: 0)
        adding = asyncio.create_task(add())
        holder.objects.send({"type": "object", "to": (await holder.objects.request("load"))["line"], "version": 0})
        await asked(holder)
        assert not holder.objects.sent("commit")
        decide(holder, goes_on)
        if goes_on:
            commit = await holder.objects.request("commit")
            holder.objects.send({"type": "committed", "to": commit["line"], "version": 1})
            await adding
            stall()
            reading = asyncio.create_task(counters.read("a"))
            await asked(holder)
            decide(holder, True)
            assert await reading == 1 and len(holder.objects.sent("load")) == 1
        else:
            with pytest.raises(ObjectError, match="stored nothing"):
                await adding
            assert not holder.objects.sent("commit")


@asynccontextmanager
async def two_blocks(first):
    """Runs `first` in a block, while a second block waits for its turn. Yields the holder, and that block's task."""

    async def block(step):
        async with counters.open("a"):
            step()

    async with serving(store="sqlite:unused.db") as (holder, shards):
        counters = shards.objects("counter", initial=lambda: 0)
        blocks = [asyncio.create_task(block(step)) for step in (first, lambda: None)]
        holder.objects.send({"type": "object", "to": (await holder.objects.request("load"))["line"], "version": 0})
        await blocks[0]
        yield holder, blocks[1]


async def u12_after_a_slow_step_the_next_waits_for_the_answer_to_a_new_claim(stall):
    async with two_blocks(lambda: stall(200)) as (holder, second):
        earlier = next(claim for claim in holder.sent("claim") if claim["seen"] == 1)
        holder.say(own=OWN, shard_count=1, to=earlier["line"])
        await holder.claim()
        assert not second.done()

        holder.say(own=OWN, shard_count=1)
        await second


async def u12_no_step_waits_while_the_last_renewal_is_recent(stall):
    async with two_blocks(lambda: stall(100)) as (_, second):
        await until(second.done)
        await second


async def u12_a_holder_that_does_not_answer_an_overdue_claim_only_delays_a_step(stall, monkeypatch):
    monkeypatch.setattr("leasehold._core.heartbeat.WAIT_TICKS", 1)
    async with two_blocks(lambda: stall(200)) as (_, second):
        await until(second.done)
        await second


@pytest.mark.parametrize(("goes_on", "status"), [(True, 200), (False, 504)])
async def the_response_of_a_request_that_stalled_waits(stall, goes_on, status):
    sent = []

    async def application(scope, receive, send):
        stall()
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": b""})

    async def send(event):
        sent.append(event)

    async with serving() as (holder, shards):
        middleware = ShardMiddleware(application, shards, key=lambda _: "a")
        scope = {"type": "http", "method": "POST", "path": "/", "headers": []}
        request = asyncio.create_task(middleware(scope, forever, send))
        await asked(holder)
        assert not sent
        decide(holder, goes_on)
        await request
        assert sent[0]["status"] == status
