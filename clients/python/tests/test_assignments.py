"""Callbacks, calls and long work, driven by the testkit."""

import asyncio
import threading

import pytest
from leasehold import Fenced, LeaseholdError, LeaseOver, Lost, Over
from leasehold.testkit import TestShards
from support import PATIENCE_S, Recorder, forever, refusal, until


def raising(error):
    async def fail(*_):
        raise error

    return fail


async def a_hand_over_waits_for_running_calls_and_admits_no_new_ones():
    handler = Recorder()
    async with TestShards(handler) as test:
        lease = await test.assign(0)
        async with test.shards.enter_shard(0) as entry:
            revoking = asyncio.create_task(test.revoke(0))
            await lease.ending()
            assert (await refusal(test.shards)).reason == "HANDOFF_IN_PROGRESS"
            assert 0 < lease.valid_for <= 10
            await lease.guard(asyncio.sleep(0.01))
            entry.state.append("late")
            assert len(handler.events) == 1
        assert (await revoking).handed_over
        assert handler.events[1:] == [("revoked", 0, [1, "late"])]
        assert (await refusal(test.shards)).owner.name == "other"
        assert lease.valid_for == 0


async def a_loss_is_told_beside_a_running_call_and_is_not_flushed():
    handler = Recorder()
    async with TestShards(handler) as test:
        await test.assign(0)
        async with test.shards.enter_shard(0):
            losing = asyncio.create_task(test.lose(0))
            await until(lambda: len(handler.events) == 2)
            assert not losing.done()
        await losing
    assert handler.events[1:] == [("lost", 0, Lost.LEASE_ENDED)]


@pytest.mark.parametrize(
    ("error", "text"),
    [(OSError("no disk"), "no disk"), (asyncio.CancelledError(), "CancelledError"), (OSError("\ud800"), "?")],
)
async def a_load_that_raises_refuses_the_shard_with_its_text(error, text):
    handler = Recorder(loading=raising(error))
    async with TestShards(handler) as test:
        with pytest.raises(LeaseOver) as raised:
            await test.assign(0)
    assert raised.value.over == Over(refused=text)
    assert handler.events == [("assigned", 0, 1)]


async def a_fenced_shard_comes_back_above_the_recorded_epoch():
    handler = Recorder(loading=raising(Fenced(100)))
    async with TestShards(handler) as test:
        with pytest.raises(LeaseOver):
            await test.assign(0)
        handler.loading = None
        lease = await test.assign(0)
        assert lease.epoch == 101
        lease.fenced(200)
        assert test.shards.held() == []
        assert (await test.assign(0)).epoch == 201
        assert ("lost", 0, Lost.FENCED) in handler.events


async def a_move_breaks_a_load_off():
    handler = Recorder(loading=forever)
    async with TestShards(handler) as test:
        assigning = asyncio.create_task(test.assign(0))
        await until(lambda: handler.events)
        assert await test.revoke(0) == Over(lost=Lost.MOVED_WHILE_LOADING)
        with pytest.raises(LeaseOver):
            await assigning


@pytest.mark.parametrize(
    ("flushing", "grace", "why"), [(forever, 0.05, Lost.GRACE_OVER), (raising(OSError()), 60, Lost.CALLBACK_FAILED)]
)
async def a_failed_flush_is_a_loss_and_is_logged_as_an_error(flushing, grace, why, caplog):
    handler = Recorder(flushing=flushing)
    async with TestShards(handler, grace=grace) as test:
        await test.assign(0)
        assert await test.revoke(0) == Over(lost=why)
    assert handler.events[-1] == ("lost", 0, why)
    assert any(it.levelname == "ERROR" and "ended without its flush" in it.message for it in caplog.records)


async def a_service_without_a_handler_misses_no_flush(caplog):
    async with TestShards(grace=0.05) as test:
        await test.assign(0)
        async with test.shards.enter_shard(0):
            assert await test.revoke(0) == Over(lost=Lost.GRACE_OVER)
    assert "without its flush" not in caplog.text


async def a_spawned_task_is_told_and_ends_before_the_flush():
    handler = Recorder()

    async def work(lease):
        await lease.ending()
        await asyncio.sleep(0.01)
        handler.events.append("told")

    async with TestShards(handler) as test:
        lease = await test.assign(0)
        lease.spawn(work(lease))
        await test.revoke(0)
        lease.spawn(work(lease))
    assert handler.events[1:] == ["told", ("revoked", 0, [1])]


async def a_task_that_does_not_listen_is_cancelled_at_half_the_grace(monkeypatch):
    loop = asyncio.get_running_loop()
    real_time = loop.time
    async with TestShards(Recorder(), grace=600, timeout=3600) as test:
        lease = await test.assign(0)
        lease.spawn(forever())
        revoking = asyncio.create_task(test.revoke(0))
        await lease.ending()
        monkeypatch.setattr(loop, "time", lambda: real_time() + 240)
        assert not (await asyncio.wait([revoking], timeout=0.02))[0]
        monkeypatch.setattr(loop, "time", lambda: real_time() + 301)
        assert (await asyncio.wait_for(revoking, PATIENCE_S)).handed_over


async def a_task_that_fails_gives_the_shard_back_in_order():
    async with TestShards(Recorder()) as test:
        lease = await test.assign(0)
        lease.spawn(raising(OSError("no disk"))())
        assert await test.given_back(0) == "a task failed: no disk"
        assert (await lease.over()).handed_over


async def guarded_work_does_not_resume_after_a_pause():
    handler, steps, woken = Recorder(), [], asyncio.Event()

    async def work():
        steps.append("before")
        await woken.wait()
        steps.append("after")

    async with TestShards(handler) as test:
        lease = await test.assign(0)
        guarded = asyncio.create_task(lease.guard(work()))
        await until(lambda: steps)
        woken.set()
        test.freeze()
        with pytest.raises(LeaseOver):
            await guarded
        with pytest.raises(LeaseOver):
            await lease.write(work())
        assert steps == ["before"]


async def a_guard_passes_on_the_cancellation_of_its_caller():
    async with TestShards(Recorder()) as test:
        lease = await test.assign(0)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(lease.guard(forever()), 0.01)


async def a_frozen_process_admits_nothing_and_thaws_as_a_new_writer():
    handler = Recorder()
    async with TestShards(handler) as test:
        first = await test.assign(0)
        test.freeze()
        assert (await refusal(test.shards)).reason == "SHARDING_NOT_READY"
        assert not test.shards.ready and first.is_ending and len(handler.events) == 1
        await test.thaw()
        second = await test.assign(0)
        assert handler.events[1:] == [("lost", 0, Lost.LEASE_ENDED), ("assigned", 0, 3)]
        assert second.writer != first.writer


async def a_patient_call_goes_on_once_the_shard_is_loaded_or_elsewhere():
    async def call():
        async with test.shards.enter_shard(0, patience=600) as entry:
            return entry.epoch

    async with TestShards(Recorder()) as test, asyncio.timeout(PATIENCE_S):
        assert (await refusal(test.shards, patience=0.03)).reason == "SHARD_UNASSIGNED"
        epoch, lease = await asyncio.gather(call(), test.assign(0))
        assert epoch == 1 and test.load_of(0) == 1
        lease.give_back("tired")
        assert (await refusal(test.shards, patience=600)).reason == "WRONG_OWNER"


async def plain_callbacks_that_block_cost_only_their_shards():
    go_on, lost = threading.Event(), []

    class Blocking:
        def on_assigned(self, lease):
            if lease.shard:
                go_on.wait(PATIENCE_S)

        def on_lost(self, lease, why):
            lost.append(lease.shard)

    async with TestShards(Blocking(), 64, grace=60) as test:
        blocked = [asyncio.create_task(test.assign(shard)) for shard in range(1, 40)]
        await asyncio.sleep(0)
        lease = await test.assign(0)
        await asyncio.to_thread(lease.give_back, "from a thread")
        assert await test.given_back(0) == "from a thread"
        losing = asyncio.create_task(test.lose(1))
        await until(lambda: lost)
        assert not (await asyncio.wait([losing], timeout=0.02))[0], "the thread still runs, so the shard is not free"
        go_on.set()
        await asyncio.gather(losing, *blocked, return_exceptions=True)
        assert len(test.shards.held()) == 38


async def a_prepared_state_is_promoted_once_and_dropped_if_called_off():
    class Warm(Recorder):
        async def on_prepare(self, shard):
            if shard == 2:
                raise OSError("no disk")
            return ["prepared"]

        async def on_promoted(self, lease, state):
            return [*state, lease.epoch]

    async def loaded(shard):
        await test.assign(shard)
        async with test.shards.enter_shard(shard) as entry:
            return entry.state

    async with TestShards(Warm()) as test:
        await test.prepare(0)
        await test.prepare(1)
        test.call_off(1)
        with pytest.raises(LeaseholdError, match="no disk"):
            await test.prepare(2)
        assert [await loaded(shard) for shard in range(3)] == [["prepared", 1], [1], [1]]
        await test.revoke(0)
        assert await loaded(0) == [3]
