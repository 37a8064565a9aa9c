"""Rooms with methods, on the testkit, with a holder whose lines a test can see, hold back and answer."""

import asyncio
import inspect
from contextlib import asynccontextmanager, contextmanager
from datetime import timedelta

import leasehold
import pytest
from carts import Shop
from leasehold.testkit import TestShards
from support import PATIENCE_S

MINUTE = timedelta(minutes=1)
rooms = leasehold.Kind("room", initial=list)
# The text of each note that has begun, the texts that raise, and the functions that `do` and `do_async` run.
begun, broken, steps = [], set(), []


@rooms.method
def note(room, text):
    begun.append(text)
    room.state.append(text)
    if text in broken:
        raise KeyError(text)
    if text == "no":
        raise leasehold.Rejected("not this one", code="NO")
    return len(room.state)


@rooms.method
def do(room, step):
    return steps[step](room)


@rooms.method
async def do_async(room, step):
    return await steps[step](room)


def step(function):
    """The argument with which `do` or `do_async` runs `function`."""
    steps.append(function)
    return len(steps) - 1


def run(function, key="a", **options):
    """Calls `function` as a method."""
    return (do_async if inspect.iscoroutinefunction(function) else do).call(key, step(function), **options)


async def blocked(key="a", **options):
    """The task of a call whose method has begun, and the function that lets it end."""
    has_begun, gate = asyncio.Event(), asyncio.Event()

    async def wait(room):
        has_begun.set()
        await gate.wait()
        room.state.append("slow")

    task = asyncio.create_task(run(wait, key, **options))
    await has_begun.wait()
    return task, gate.set


def notes(key="a"):
    return rooms.at(key).read()


async def say(*texts, key="a"):
    await run(lambda room: [room.log("chat").append(text) for text in texts], key)


@asynccontextmanager
async def opened(*kinds, shard_count=1, **options):
    for leftover in (begun, broken, steps):
        leftover.clear()
    async with (
        asyncio.timeout(PATIENCE_S),
        TestShards(shard_count=shard_count, kinds=[rooms, *kinds], grace=600, **options) as test,
    ):
        await test.assign_all()
        yield Shop(test, rooms)
    store = test.shards._objects.store
    assert (store.cache.objects, store.waiting_turns, store.requests.feeds) == ({}, 0, {})


@contextmanager
def raises(error, code, text=""):
    with pytest.raises(error) as raised:
        yield raised
    assert (type(raised.value), raised.value.code) == (error, code) and text in str(raised.value)
