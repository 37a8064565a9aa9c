"""Turns: their order, their commits, and what a hand-over or a loss does to them."""

import asyncio
import random
from contextlib import suppress
from datetime import timedelta
from unittest.mock import ANY

import pytest
from carts import fails, idle, opened, started
from leasehold import NotMine
from support import Recorder, forever


async def k1_a_row_is_readable_json_and_a_commit_names_only_what_changes():
    async with opened() as shop:
        await shop.assign(state={"té": 2})
        assert shop.row() == {"version": 1, "json": '{"té":2}'}
        await shop.assign(alarm=shop.carts.now())
        line = {"type": "commit", "line": 3, "kind": "cart", "key": "a", "epoch": 1, "version": 1}
        assert shop.lines[-1] == line | {"base": ANY, "alarm": shop.test._holder.cluster.now_ms()}


async def k2_a_cached_read_checks_the_lease():
    async with opened() as shop:
        await shop.add()
        shop.test.freeze()
        with pytest.raises(NotMine):
            await shop.carts.read("a")


@pytest.mark.parametrize("state", [{}, {"n": 1}])
async def k2_a_turn_that_outlived_its_lease_fails_even_if_unchanged(state):
    async with opened() as shop:
        with fails("TURN_CANCELLED"):
            async with shop.carts.open("a") as cart:
                cart.state = state
                shop.test.freeze()
        await idle()  # No cancellation is left over for the caller.
        assert not shop.sent("commit")


async def k2_the_lease_is_checked_again_just_before_a_commit_is_sent():
    async with opened() as shop:
        with fails("TURN_CANCELLED"):
            async with shop.carts.open("a") as cart:
                cart.state["n"] = 1
                asyncio.get_running_loop().call_soon(shop.test.freeze)
        assert not shop.sent("commit")


async def k2_a_version_conflict_drops_the_cached_state():
    async with opened() as shop:
        await shop.add()
        shop.put("a", '{"n":7}')
        with fails("VERSION_CONFLICT"):
            await shop.add()
        assert await shop.add() == 8


async def k3_turns_run_in_order_of_arrival_from_a_bounded_queue():
    async with opened() as shop:
        first, finish = await shop.blocked()
        waiting = await started(asyncio.gather(*(shop.add() for _ in range(1024))))
        with fails("OVERLOADED"):
            await shop.add()
        assert (await shop.add("b"), await shop.metric("waiting_turns")) == (1, 1024)
        finish()
        assert [await first, *await waiting] == list(range(1, 1026))
        assert await shop.metric("waiting_turns") == 0


async def k3_callers_that_leave_at_any_step_never_block_the_key_or_split_memory_from_the_row():
    chance = random.Random(1)
    async with opened(cache_objects=0) as shop:
        for number in range(200):
            calls = [shop.add(), shop.carts.read("a"), shop.add(once=str(number)), shop.add()]
            tasks = [asyncio.create_task(call) for call in calls]
            for task in chance.sample(tasks, 2):
                for _ in range(chance.randrange(10)):
                    await asyncio.sleep(0)
                task.cancel()
            assert not any(isinstance(it, Exception) for it in await asyncio.gather(*tasks, return_exceptions=True))
        assert await shop.add() == len(shop.sent("commit")) == shop.stored()["n"]
        assert (await shop.metric("cached"), await shop.metric("waiting_turns")) == (0, 0)


async def k3_a_hand_over_refuses_waiting_turns_and_lets_the_running_one_commit():
    async with opened() as shop:
        running, finish = await shop.blocked()
        shop.holding = {"load"}
        waiting = [await started(call) for call in (shop.add(), shop.add("b"), shop.carts.read("c"))]
        moving = await shop.begin_move()
        for call in (*waiting, shop.add(), shop.carts.read("a")):
            with pytest.raises(NotMine, match="handed off"):
                await call
        finish()
        await shop.end_move(moving)
        assert (await running, shop.stored()) == (1, {"n": 1})


async def swallowing():
    with suppress(asyncio.CancelledError):
        await forever()


@pytest.mark.parametrize("block", [forever, swallowing])
@pytest.mark.parametrize("lost", [False, True])
async def k3_a_block_is_cancelled_at_half_the_grace_or_a_loss_and_never_commits(block, lost):
    async with opened() as shop:
        running = await started(shop.add(during=block))
        if lost:
            await shop.test.lose(0)
        else:
            moving = await shop.begin_move()
            shop.near_half_grace()
            assert (await moving).handed_over
        with fails("TURN_CANCELLED"):
            await running
        assert (running.cancelling(), shop.sent("commit")) == (0, [])


async def k3_a_commit_holds_the_key_and_the_shard_after_its_caller_has_left():
    async with opened(handler=Recorder()) as shop:
        shop.holding = {"commit"}
        (await started(shop.add())).cancel()
        second = await started(shop.add())
        shop.pass_on(await shop.held())
        commit = await shop.held()
        second.cancel()
        moving = await shop.begin_move()
        await idle()
        assert shop.shards.handler.events == [("assigned", 0, 1)]
        shop.pass_on(commit)
        await shop.end_move(moving)
        assert shop.stored() == {"n": 2}


async def k4_case_89_a_block_that_raises_leaves_memory_and_row_unchanged():
    async with opened() as shop:
        await shop.add()
        with pytest.raises(OSError, match="no stock"):
            async with shop.carts.open("a", idempotency_key="1") as cart:
                cart.state["n"], cart.alarm, cart.result = 9, shop.carts.now(), 9
                raise OSError("no stock")
        assert (await shop.carts.read("a"), shop.row()) == ({"n": 1}, {"version": 1, "json": '{"n":1}'})
        assert await shop.add(once="1") == 2


async def k4_nobody_sees_uncommitted_state_and_copies_change_nothing():
    shared = {"items": []}
    async with opened(lambda: shared) as shop:
        async with shop.carts.open("a") as cart:
            cart.state["items"].append("tea")
            assert await shop.carts.read("a") == {"items": []}
        cart.state["items"].clear()
        (await shop.carts.read("a"))["items"].clear()
        assert await shop.carts.read("a") == {"items": ["tea"]}


async def k14_a_read_waits_for_the_commit_that_is_under_way_and_for_no_later_one():
    async with opened() as shop:
        shop.holding = {"commit"}
        turns = [await started(shop.assign(state={"n": n})) for n in (1, 2)]
        first = await shop.held()
        reading = await started(shop.carts.read("a"))
        assert not reading.done()

        shop.pass_on(first)
        assert await reading == {"n": 1}
        shop.pass_on(await shop.held())
        await asyncio.gather(*turns)


async def k4_an_unchanged_object_writes_nothing_whatever_its_form():
    async with opened() as shop:
        shop.put("foreign", '{ "n": 1e3, "s": "\\u00e9" }')
        for key in ("foreign", "new"):
            await shop.assign(key, alarm=None, result=1)
        async with shop.carts.open("new") as cart:
            cart.delete()
        assert not shop.sent("commit")


async def k4_delete_wins_over_every_change_but_the_result():
    async with opened() as shop:
        await shop.assign(state={"n": 5}, alarm=shop.carts.now())
        async with shop.carts.open("a", idempotency_key="1") as cart:
            cart.state, cart.alarm = object(), shop.carts.now()
            cart.delete()
            cart.result = "gone"
        async with shop.carts.open("a", idempotency_key="1") as cart:
            assert (cart.state, cart.alarm, cart.result, shop.row()) == ({}, None, "gone", None)
        assert await shop.add() == 1


@pytest.mark.parametrize("stored", [True, False])
async def k5_case_90_a_retry_after_a_lost_answer_applies_once(stored):
    async with opened() as shop:
        await shop.add()
        shop.test.fail_next_commit(stored=stored)
        with fails("OUTCOME_UNKNOWN"):
            await shop.add(once="1")
        assert await shop.carts.read("a") == shop.stored() == {"n": 1 + stored}
        assert (await shop.add(once="1"), shop.stored()) == (2, {"n": 2})


async def k5_case_90_the_key_serves_nothing_until_a_late_commit_is_resolved():
    async with opened() as shop:
        await shop.add()
        shop.holding = {"commit", "load"}
        unknown, retry = [await started(shop.add(once="1")) for _ in range(2)]
        shop.fail(commit := await shop.held(), "OUTCOME_UNKNOWN")
        with fails("OUTCOME_UNKNOWN"):
            await unknown
        reading = await started(shop.carts.read("a"))
        assert not reading.done() and not retry.done()
        shop.pass_on(commit)
        shop.pass_on(await shop.held())
        assert (await reading, await retry, shop.stored()) == ({"n": 2}, 2, {"n": 2})


@pytest.mark.parametrize("line", ["load", "result", "commit"])
async def k5_the_end_of_the_holders_lease_is_a_refusal_only_before_the_block(line):
    async with opened() as shop:
        shop.holding = {line}
        adding = await started(shop.add(once="1"))
        shop.fail(await shop.held(), "TURN_CANCELLED")
        with fails("TURN_CANCELLED") if line == "commit" else pytest.raises(NotMine):
            await adding


async def k6_a_result_is_kept_for_a_day_through_moves():
    async with opened() as shop:
        assert await asyncio.gather(shop.add(once="1"), shop.add(once="1"), shop.add(once="2")) == [1, 1, 2]
        await shop.move_and_return()
        await shop.test.advance(timedelta(hours=23))
        assert (await shop.add(once="1"), await shop.add("b", once="2")) == (1, 1)
        await shop.test.advance(timedelta(hours=1))
        assert await shop.add(once="1") == 3


async def k6_a_first_turn_stores_a_result_even_if_it_sets_nothing():
    async with opened() as shop:
        for repeated in (False, True):
            async with shop.carts.open("a", idempotency_key="1") as cart:
                assert (cart.repeated, cart.result, shop.row()) == (repeated, None, None)


async def k9_open_fails_inside_a_turn_and_in_its_tasks_but_only_while_the_block_runs():
    async def later():
        await gate.wait()
        return await shop.add()

    gate = asyncio.Event()
    async with opened() as shop:
        async with shop.carts.open("a"):
            for nested in (shop.add("b"), shop.add("a"), asyncio.create_task(shop.add("b"))):
                with fails("NESTED_TURN", "cart 'a'"):
                    await nested
            task = asyncio.create_task(later())
        gate.set()
        assert await task == 1


async def a_block_may_read_its_shard_during_a_hand_over():
    async with opened() as shop:
        async with shop.carts.open("a") as cart:
            moving = await shop.begin_move()
            cart.state["b"] = await shop.carts.read("b")
        await shop.end_move(moving)
        assert shop.stored() == {"b": {}}


async def turns_are_counted_by_outcome_and_as_load():
    async with opened() as shop:
        calls = (shop.add(once="1"), shop.add(once="1"), shop.assign(), shop.assign(state={1}), shop.add(""))
        await asyncio.gather(*calls, shop.carts.read("a"), return_exceptions=True)
        for outcome in ("committed", "repeated", "unchanged", "failed", "refused"):
            assert await shop.metric(f'turns_total{{kind="cart",outcome="{outcome}"}}') == 1
        assert shop.test.load_of(0) == 5
        assert (await shop.shards.metrics()).endswith("\n# EOF\n")


async def a_turn_that_keeps_others_waiting_for_long_is_logged_once(caplog, monkeypatch):
    async def hang():
        async with shop.carts.open("a"):
            await forever()

    async with opened() as shop:
        stuck = await started(hang())
        waiting = [await started(shop.add())]
        assert "holds up" not in caplog.text
        monkeypatch.setattr("leasehold._objects.owner.access.LONG_TURN_S", 0)
        waiting += [await started(shop.add()), await started(shop.add())]
        assert caplog.text.count("cart 'a': a turn holds up others") == 1
        stuck.cancel()
        assert await asyncio.gather(*waiting) == [1, 2, 3]


async def a_result_is_checked_without_an_idempotency_key_too():
    async with opened() as shop:
        with fails("INVALID_STATE", "result"):
            async with shop.carts.open("a") as cart:
                cart.state["n"], cart.result = 1, {1}
        assert shop.row() is None


async def after_a_repeated_turn_the_state_is_the_stored_one():
    async with opened() as shop:
        for n in (1, 2):
            async with shop.carts.open("a", idempotency_key="1") as cart:
                cart.state["n"] = n
            assert cart.state == {"n": 1}
