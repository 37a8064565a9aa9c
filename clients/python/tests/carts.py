"""Carts on one shard of the testkit, with a database whose lines a test can see, hold back and answer."""

import asyncio
import json
import re
from contextlib import asynccontextmanager, contextmanager

import leasehold
import pytest
from leasehold.testkit import without_manager
from support import PATIENCE_S, until
from tapped_link import TappedLink
from web import begin_move


class Shop:
    def __init__(self, test, carts):
        self.test, self.shards, self.carts = test, test.shards, carts
        self.lines = []
        # Lines of the types in `holding` wait until the test passes them on or fails them.
        self.holding, self._held = set(), []
        self.link = TappedLink(test, self._handle)
        self.pass_on = self.link.pass_on

    def _handle(self, line):
        self.lines.append(line)
        (self._held.append if line["type"] in self.holding else self.pass_on)(line)

    async def held(self):
        await until(lambda: self._held)
        return self._held.pop(0)

    def fail(self, line, code):
        self.link.refuse(line, code, "at db.invalid:5432")

    def sent(self, kind):
        return [line for line in self.lines if line["type"] == kind]

    def put(self, key, text, **fields):
        self.link.put(self.carts._kind.name, key, text, **fields)

    def row(self, key="a"):
        return self.link.row(self.carts._kind.name, key)

    def stored(self, key="a"):
        return self.row(key) and json.loads(self.row(key)["json"])

    async def add(self, key="a", once=None, during=None):
        async with self.carts.open(key, idempotency_key=once) as cart:
            cart.result = cart.state["n"] = cart.state.get("n", 0) + 1
            if during:
                await during()
        return cart.result

    async def assign(self, key="a", once=None, **fields):
        async with self.carts.open(key, idempotency_key=once) as cart:
            for name, value in fields.items():
                setattr(cart, name, value)

    async def blocked(self, key="a"):
        """The task of a turn whose block has begun, and the function that lets it end."""
        begun, gate = asyncio.Event(), asyncio.Event()
        task = asyncio.create_task(self.add(key, during=lambda: begun.set() or gate.wait()))
        await begun.wait()
        return task, gate.set

    async def begin_move(self):
        return await begin_move(self.test, self.shards.held()[0])

    async def end_move(self, moving):
        """Waits for an orderly hand-over, and takes the shard again, so that its rows can be read."""
        assert (await moving).handed_over
        await self.test.assign(0)

    def near_half_grace(self):
        """Dates the hand-over back, so that half its grace ends in a moment and the rest is still long."""
        assignment = self.shards._executor.member.assignments[0]
        assignment.ending_since -= self.shards._executor.member.grace - 0.02
        assignment._tell_watchers()

    async def move_and_return(self):
        assert (await self.test.revoke(0)).handed_over
        await self.test.assign(0)

    async def metric(self, name):
        return int(re.search(rf"(?m)^leasehold_objects_{re.escape(name)} (\d+)$", await self.shards.metrics())[1])


@asynccontextmanager
async def opened(initial=dict, codec=None, on_alarm=None, max_alarms=256, **options):
    options = {"grace": 600, "store_timeout": 600} | options
    shards = leasehold.join("manager.invalid:1", name="a", store="sqlite:unused", **options)
    carts = shards.objects("cart", initial=initial, codec=codec, on_alarm=on_alarm, max_alarms=max_alarms)
    with without_manager(shards, 1) as test:
        async with asyncio.timeout(PATIENCE_S), test:
            yield Shop(test, carts)
    assert (shards._objects.store.cache.objects, shards._objects.store.cache.bytes) == ({}, 0)


async def idle():
    """Lets everything run that needs no timer and no I/O."""
    for _ in range(30):
        await asyncio.sleep(0)


async def started(work):
    task = asyncio.ensure_future(work)
    await idle()
    return task


@contextmanager
def fails(code, text=""):
    with pytest.raises(leasehold.ObjectError) as raised:
        yield
    assert raised.value.code == code and text in str(raised.value)
    assert isinstance(raised.value, leasehold.OutcomeUnknown) == (code == "OUTCOME_UNKNOWN")
