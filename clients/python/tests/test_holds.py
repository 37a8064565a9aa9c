"""C10: what the package refuses of the work that the holder lists as held, and what it tells the holder."""

from datetime import timedelta

import pytest
from leasehold import Kind, ObjectError
from leasehold.testkit import TestShards
from live_boards import boards
from support import joined


def hold(test, kind, *sorts):
    work = [{"kind": kind, "key": "a", "work": sort} for sort in sorts]
    test.shards._objects.store.receive({"type": "held", "work": work})


def failures(test):
    return sum(tally.failed for tally in test.shards._objects.store.figures.tallies.values())


async def c10_a_held_block_is_refused_until_it_is_freed_and_other_work_goes_on():
    async with boards() as world:
        hold(world.test, "board", "open")
        with pytest.raises(ObjectError, match="its block of open has stopped processes, and is held") as raised:
            async with world.kind.open("a"):
                pytest.fail("the block has run")
        assert (raised.value.code, failures(world.test)) == ("OVERLOADED", 0)
        assert b"is held" in raised.value.body

        assert await world.kind.read("a") == [] and await world.names() == []
        async with world.kind.open("b"):
            pass
        hold(world.test, "board")
        async with world.kind.open("a"):
            pass


async def c10_a_held_instance_does_not_load_and_logs_nothing(caplog):
    async with boards() as world:
        hold(world.test, "board", "live")
        ann = world.connect("ann")
        assert (await ann.closed(), ann.close_reason) == (1013, "the object is held; try again later")
        with pytest.raises(ObjectError, match="its live instance has stopped processes") as raised:
            await world.names()
        assert (raised.value.code, world.marks, caplog.text, failures(world.test)) == ("OVERLOADED", [], "", 0)

        hold(world.test, "board")
        await world.join("ann")


async def c10_an_alarms_block_is_not_refused_and_its_call_is_background(monkeypatch):
    async def ring(key):
        async with clocks.open(key) as clock:
            clock.state += 1
        await tick.call(key)

    clocks = Kind("clock", initial=int, on_alarm=ring)

    @clocks.method
    def tick(clock) -> None:
        clock.state += 10

    async with TestShards(shard_count=1, kinds=[clocks]) as test:
        await test.assign(0)
        async with clocks.open("a") as clock:
            clock.alarm = clock.now() + timedelta(seconds=5)
        hold(test, "clock", "open")

        requests = test.shards._objects.requests
        lines, call = [], requests.call
        monkeypatch.setattr(requests, "call", lambda line: lines.append(line) or call(line))
        await tick.call("a")
        await test.advance(10)
        assert await clocks.read("a") == 21
        assert [line.get("background") for line in lines] == [None, True]


@pytest.mark.parametrize("options", [{}, {"hold_keys": False}])
async def c10_the_holder_gets_hold_keys_only_if_it_is_set(options):
    async with joined(**options) as (holder, _):
        assert holder.sent("hello")[0]["options"].get("hold_keys") == options.get("hold_keys")
