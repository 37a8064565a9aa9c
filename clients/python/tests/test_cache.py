"""Loading, eviction and watchers."""

import asyncio
from contextlib import aclosing

import pytest
from carts import fails, opened, started
from leasehold import NotMine
from leasehold._objects.owner import access
from support import until


async def k8_one_load_serves_everybody_and_outlives_the_caller_that_began_it():
    async with opened() as shop:
        shop.holding = {"load"}
        (await started(shop.carts.read("a"))).cancel()
        others = await started(asyncio.gather(shop.carts.read("a"), shop.assign()))
        shop.pass_on(await shop.held())
        assert (await others, await shop.carts.read("a"), len(shop.lines)) == ([{}, None], {}, 1)


async def while_the_database_is_away_waiters_fail_together_and_loaded_objects_can_be_read():
    async with opened() as shop:
        await shop.add()
        shop.holding = {"load", "commit"}
        calls = [await started(it) for it in (shop.add(), shop.add("b"), shop.add("b"), shop.carts.read("b"))]
        for _ in range(2):
            shop.fail(await shop.held(), "STORE_UNAVAILABLE")
        for call in calls:
            with fails("STORE_UNAVAILABLE"):
                await call
        assert (await shop.carts.read("a"), await shop.metric("cached")) == ({"n": 1}, 1)


@pytest.mark.parametrize("code", ["STORE_UNAVAILABLE", "OUTCOME_UNKNOWN"])
async def k3_turns_that_have_waited_for_store_timeout_fail_with_a_commit_and_later_ones_run(code, monkeypatch):
    async with opened() as shop:
        shop.holding = {"commit"}
        first, *early = [await started(shop.add()) for _ in range(3)]
        monkeypatch.setattr(access, "now", lambda real=access.now: real() + 600)
        late, shop.holding = await started(shop.add()), set()
        shop.fail(await shop.held(), code)
        with fails(code):
            await first
        for call in early:
            with fails("STORE_UNAVAILABLE", "has not run"):
                await call
        assert (await late, await shop.metric("waiting_turns")) == (1, 0)


@pytest.mark.parametrize("limit", [{"cache_objects": 2}, {"cache_bytes": 8}])
async def k8_the_least_recently_used_object_leaves_a_full_cache(limit):
    async with opened(**limit) as shop:
        for key in "abacab":
            shop.put(key, '"é"')
            await shop.carts.read(key)
        assert [line["key"] for line in shop.lines] == list("abcb")
        assert [await shop.metric(name) for name in ("cached", "cached_bytes", "evictions_total")] == [2, 8, 2]


@pytest.mark.parametrize("limit", [{"cache_objects": 0}, {"cache_idle": 0.01}])
async def k8_idle_objects_leave_and_those_in_use_stay(limit):
    async with opened(**limit) as shop:
        cache = shop.shards._objects.store.cache
        running, finish = await shop.blocked("turn")
        async with aclosing(shop.carts.watch("watched")) as states:
            await anext(states)
            await shop.add("idle")
            await until(lambda: cache.evictions)
            assert {key for _, key in cache.objects} == {"turn", "watched"}
        finish()
        await running
        await until(lambda: not cache.objects)


async def k8_nothing_cached_or_loading_outlives_its_assignment():
    async with opened() as shop:
        await shop.add()
        shop.holding = {"load"}
        (await started(shop.carts.read("b"))).cancel()
        await shop.move_and_return()
        shop.holding = set()
        shop.put("b", "1")
        shop.pass_on(await shop.held())
        assert (await shop.metric("cached"), await shop.metric("cached_bytes")) == (0, 0)
        for key in "ab":
            shop.put(key, "7")
            assert await shop.carts.read(key) == 7


async def k8_a_slow_watcher_skips_states_and_holds_up_neither_turns_nor_a_move():
    async def collect():
        return [state async for state in shop.carts.watch("a")]

    async with opened() as shop:
        slow, quick = shop.carts.watch("a"), await started(collect())
        assert await anext(slow) == {}
        await shop.add()
        await shop.add()
        assert await anext(slow) == {"n": 2}
        async with shop.carts.open("a") as cart:
            cart.delete()
        assert (await shop.test.revoke(0)).handed_over
        assert (await quick, await anext(slow, "ended")) == ([{}, {"n": 1}, {"n": 2}, {}], "ended")
        with pytest.raises(NotMine):
            await collect()


async def k5_a_watcher_loads_again_after_an_unknown_outcome_until_the_database_is_back():
    async with opened() as shop, aclosing(shop.carts.watch("a")) as states:
        await anext(states)
        following, shop.holding = await started(anext(states)), {"load"}
        shop.test.fail_next_commit(stored=True)
        with fails("OUTCOME_UNKNOWN"):
            await shop.add()
        shop.fail(await shop.held(), "STORE_UNAVAILABLE")
        shop.pass_on(await shop.held())
        assert await following == {"n": 1}
