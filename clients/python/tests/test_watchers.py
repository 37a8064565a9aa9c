"""Many watchers of one object."""

import asyncio
import itertools
import json

from carts import opened
from leasehold import Codec
from leasehold._objects import pacer

WATCHERS = 2000


async def watching(states, on_state):
    """Tasks that have had their first state, and end with their second."""

    async def follow(each):
        await anext(each)
        ready.release()
        state = await anext(each)
        on_state()
        await each.aclose()
        return state

    ready = asyncio.Semaphore(0)
    tasks = [asyncio.create_task(follow(each)) for each in states]
    for _ in tasks:
        await ready.acquire()
    return asyncio.gather(*tasks)


async def k8_one_commit_to_2000_watchers_does_not_block_the_event_loop(monkeypatch):
    # Each watcher takes a millisecond of this clock.
    served = []
    monkeypatch.setattr(pacer, "now", lambda: len(served) / 1000)
    async with opened() as shop:
        states = await watching([shop.carts.watch("a") for _ in range(WATCHERS)], lambda: served.append(None))
        adding, counts = asyncio.create_task(shop.add()), [0]
        while not states.done():
            await asyncio.sleep(0)
            counts.append(len(served))
        assert (await adding, await states) == (1, [{"n": 1}] * WATCHERS)
        assert max(after - before for before, after in itertools.pairwise(counts)) <= 10
        assert len(counts) < WATCHERS / 2, "a busy loop has few iterations, so each must serve several"
        assert len(set(map(id, await states))) == WATCHERS


async def k8_watchers_that_ask_for_it_share_one_decoded_state():
    decoded = []
    async with opened(codec=Codec(encode=dict, decode=lambda it: decoded.append(it) or it)) as shop:
        states = await watching([shop.carts.watch("a", shared=True) for _ in range(50)], lambda: None)
        await shop.add()
        first, *others = await states
        assert first == {"n": 1} and all(it is first for it in others) and len(decoded) < 10
        first["n"] = 7
        assert await shop.carts.read("a") == await anext(shop.carts.watch("a", shared=True)) == {"n": 1}


async def k8_watchers_that_ask_for_it_share_the_stored_text():
    async with opened() as shop:
        assert await anext(shop.carts.watch_encoded("new")) == "{}"
        states = await watching([shop.carts.watch_encoded("a") for _ in range(2)], lambda: None)
        await shop.add()
        first, second = await states
        assert first is second and json.loads(first) == {"n": 1}


async def k8_watchers_that_leave_the_queue_hold_nobody_up(monkeypatch):
    monkeypatch.setattr(pacer, "SLICE_S", 0)
    async with opened() as shop:
        await shop.add()
        *leaving, last = (asyncio.create_task(anext(shop.carts.watch("a"))) for _ in range(50))
        await asyncio.sleep(0)
        for task in leaving:
            task.cancel()
        assert await last == {"n": 1}
