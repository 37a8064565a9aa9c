"""Alarms, on the testkit's clock."""

import asyncio
from contextlib import suppress
from datetime import timedelta

import pytest
from carts import idle, opened
from leasehold.testkit import TestShards
from simulated_clock import simulate_time
from support import until

HOUR = timedelta(hours=1)


class Bell:
    """An `on_alarm` that notes its calls, and returns when `gate` is set."""

    def __init__(self):
        self.calls, self.gate = [], asyncio.Event()

    async def ring(self, key):
        self.calls.append(key)
        await self.gate.wait()

    async def stubborn(self, key):
        with suppress(asyncio.CancelledError):
            await self.ring(key)


async def k7_an_alarm_runs_when_due_outside_a_turn_and_is_then_cleared():
    async with opened(on_alarm=lambda key: shop.add(key), cache_objects=0) as shop:
        for key in ("a", "cleared"):
            await shop.assign(key, alarm=shop.carts.now() + HOUR)
        await shop.assign("cleared", alarm=None)
        await shop.test.advance(3599.999)
        assert shop.stored() == {}
        async with shop.carts.open("other"):
            await shop.test.advance(0.001)
        assert (shop.row(), shop.stored("cleared")) == ({"version": 3, "json": '{"n":1}'}, {})


@pytest.mark.parametrize("later", [timedelta(0), HOUR])
async def k7_an_alarm_that_is_set_meanwhile_runs_again_even_for_the_same_time(later):
    bell = Bell()
    async with opened(on_alarm=bell.ring, cache_objects=0) as shop:
        await shop.assign(alarm=shop.carts.now())
        await until(lambda: bell.calls)
        async with shop.carts.open("a") as cart:
            bell.gate.set()
            await idle()
            cart.alarm += later
        await shop.test.advance(later)
        assert bell.calls == ["a", "a"]


async def k7_an_alarm_that_is_cleared_while_its_line_waits_never_fires():
    calls = []
    async with opened(on_alarm=calls.append) as shop:
        await shop.assign(alarm=shop.carts.now() + HOUR)
        async with shop.carts.open("a") as cart:
            advancing = asyncio.create_task(shop.test.advance(HOUR))
            await until(lambda: shop.shards._objects.store.waiting_turns)
            cart.alarm = None
        await advancing
        assert (calls, len(shop.sent("alarm_done"))) == ([], 1)


async def k7_an_alarm_of_a_repaired_row_runs_once_though_its_line_is_repeated():
    bell = Bell()
    async with opened(on_alarm=bell.ring) as shop:
        await shop.add()
        shop.put("a", "{}", alarm=5)
        for _ in range(2):
            shop.shards._objects.store.receive({"type": "alarm", "kind": "cart", "key": "a", "epoch": 1, "alarm": 5})
            await idle()
        bell.gate.set()
        await until(lambda: shop.sent("alarm_done"))
        assert (bell.calls, shop.row()) == (["a"], {"version": 3, "json": "{}"})


async def k7_a_failure_backs_off_for_that_object_alone_and_keeps_the_shard(caplog):
    async def ring(key):
        calls.append(key)
        if key == "bad":
            raise OSError("no route")

    calls = []
    async with opened(on_alarm=ring, max_alarms=1) as shop:
        for key in ("bad", "good"):
            await shop.assign(key, alarm=shop.carts.now())
        for seconds, tries in ((0, 1), (1, 2), (1, 2), (1, 3)):
            await shop.test.advance(seconds)
            assert (calls.count("bad"), calls.count("good")) == (tries, 1)
        assert shop.shards.held() and "cart 'bad' failed" in caplog.text and "no route" in caplog.text


@pytest.mark.parametrize("callback", ["ring", "stubborn"])
@pytest.mark.parametrize("lost", [True, False])
async def k7_case_91_an_alarm_runs_at_the_next_owner_until_it_is_cleared_and_never_after(callback, lost, caplog):
    bell = Bell()
    async with opened(on_alarm=getattr(bell, callback)) as shop:
        await shop.assign(alarm=shop.carts.now())
        await until(lambda: bell.calls)
        if lost:
            await shop.test.lose(0)
        else:
            moving = await shop.begin_move()
            shop.near_half_grace()
            assert (await moving).handed_over
        bell.gate.set()
        for _ in range(2):
            await shop.test.assign(0)
            await shop.test.advance()
            assert bell.calls == ["a", "a"]
            await shop.test.lose(0)
        assert not caplog.text and not any("failed" in line for line in shop.lines)


async def k7_an_alarm_that_returns_during_a_hand_over_is_still_cleared():
    bell = Bell()
    async with opened(on_alarm=bell.ring) as shop:
        await shop.assign(alarm=shop.carts.now())
        await until(lambda: bell.calls)
        moving = await shop.begin_move()
        await idle()
        bell.gate.set()
        await shop.end_move(moving)
        assert "alarm" not in shop.row()


async def k7_a_kind_that_is_declared_after_joining_gets_at_most_max_alarms_at_a_time(monkeypatch):
    simulate_time(monkeypatch)
    bell = Bell()
    async with TestShards(shard_count=1) as test:
        await test.assign(0)
        timers = test.shards.objects("timer", initial=int, on_alarm=bell.ring, max_alarms=2)
        for key in "abc":
            async with timers.open(key) as timer:
                timer.alarm = timers.now()
        await until(lambda: len(bell.calls) >= 2)
        await asyncio.sleep(60)
        assert bell.calls == ["a", "b"]
        bell.gate.set()
        await test.advance()
        assert bell.calls == ["a", "b", "c"]


async def k7_the_holder_hears_whether_the_callback_ran_to_its_end():
    async def callback(key):
        if key == "fails":
            raise ValueError("a planned failure")
        if key == "cancelled":
            await bell.ring(key)

    bell = Bell()
    async with opened(on_alarm=callback) as shop:
        for key in ("returns", "fails"):
            await shop.assign(key, alarm=shop.carts.now())
            await shop.test.advance(0)
        await shop.assign("cancelled", alarm=shop.carts.now())
        await until(lambda: bell.calls)
        moving = await shop.begin_move()
        shop.near_half_grace()
        await moving
        await until(lambda: len(shop.sent("alarm_done")) == 3)
        assert [line["finished"] for line in shop.sent("alarm_done")] == [True, True, False]


async def a_failed_alarm_tells_the_holder_its_error_in_bounded_utf8():
    async def fail(_):
        raise ValueError("\ud800" + "x" * 2000)

    async with opened(on_alarm=fail) as shop:
        await shop.assign(alarm=shop.carts.now())
        await shop.test.advance()
        assert shop.sent("alarm_done")[0]["error"] == "ValueError: ?".ljust(1000, "x")


async def an_alarm_without_on_alarm_gets_one_warning(caplog):
    async with opened() as shop:
        for key in "ab":
            await shop.assign(key, alarm=shop.carts.now())
    [warning] = caplog.messages
    assert "on_alarm" in warning
