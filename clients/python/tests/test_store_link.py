"""The second connection, against a holder whose lines the test writes."""

import asyncio
import json
import os
from contextlib import asynccontextmanager

import pytest
from carts import fails, started
from leasehold._objects import channel as store_channel
from support import PATIENCE_S, forever, joined, until


@asynccontextmanager
async def connected(**options):
    """The holder, its side of the second connection, and counters of which `a` is loaded."""
    async with (
        asyncio.timeout(PATIENCE_S),
        joined(store="sqlite:x.db", store_timeout=600, **options) as (holder, shards),
    ):
        holder.say(own=dict.fromkeys(range(16), 7))
        await until(lambda: len(shards.held()) == 16)
        counters = shards.objects("counter", initial=int, on_alarm=forever, max_alarms=3)
        reading = asyncio.create_task(counters.read("a"))
        await answer_load(holder.objects, 1, version=0)
        await reading
        yield holder, holder.objects, counters


async def answer_load(second, number, **fields):
    second.send({"type": "object", "to": (await second.request("load", number))["line"], **fields})


async def add(counters):
    async with counters.open("a") as counter:
        counter.state += 1


async def only_a_member_with_a_store_opens_a_second_connection():
    async with joined() as (holder, _):
        await holder.claim()
    assert not holder.objects.lines
    async with connected(namespace="shop", cache_objects=5, cache_idle=60) as (holder, second, _):
        hello, options = holder.lines[0], holder.lines[0]["options"]
        assert second.lines[0] == {
            "type": "hello",
            "version": 1,
            "application": hello["application"],
            "channel": "objects",
            "runs": True,
            "operations": True,
            "peeks": True,
            "ends_at_commit": True,
            "stopwatches": True,
        }
        assert (options["store"], options["store_timeout_ms"]) == (f"sqlite:{os.getcwd()}/x.db", 600_000)
        assert options["namespace"] == "shop" and "cache" not in str(list(options))


async def a_sidecar_gets_the_absolute_path_of_a_sqlite_file():
    here = f"sqlite:{os.getcwd()}/a.db"
    for store, sent in {"sqlite:a.db": here, "sqlite://a.db": here, "sqlite:///a.db": "sqlite:///a.db"}.items():
        async with joined(store=store) as (holder, _):
            assert holder.lines[0]["options"]["store"] == sent


async def a_refused_request_for_alarms_is_logged(caplog):
    async with connected() as (_, second, _):
        line = (await second.request("alarms"))["line"]
        second.send({"type": "error", "to": line, "code": "INVALID_FIELD", "message": "too many kinds"})
        await until(lambda: "too many kinds" in caplog.text)


async def many_lines_share_one_write_and_answers_may_be_large_and_in_any_order():
    async with connected() as (_, second, counters):
        channel, writes = counters._runtime.store.channel, []
        write, channel.write = channel.write, lambda lines: writes.append(write(lines))
        reading = asyncio.gather(*map(counters.read, "bcd"))
        states = ["x", "é" * 2_000_000, "y"]
        second.send({"type": "of a later version"})
        for at in (2, 1, 0):
            await answer_load(second, at + 2, version=1, json=json.dumps(states[at]))
        assert (await reading == states, len(writes)) == (True, 1)


@pytest.mark.parametrize("last", [b"", b"{\n", b'{"type":"error","code":"BAD_LINE","message":"no"}\n'])
async def k5_a_broken_connection_makes_commits_unknown_and_repeats_only_loads(last):
    async with connected() as (holder, second, counters):
        adding, reading = asyncio.create_task(add(counters)), asyncio.create_task(counters.read("b"))
        await second.request("load", 2)
        second.writers[-1].write(last) if last else second.cut()
        with fails("OUTCOME_UNKNOWN"):
            await adding
        await answer_load(second, 3, version=1, json="5")
        assert (await reading, (await second.request("alarms", 2))["max"]) == (5, 3)
        assert (len(second.sent("commit")), len(holder.sent("hello"))) == (1, 1)


async def k5_a_commit_without_an_answer_is_unknown_at_its_deadline(monkeypatch):
    async with connected() as (_, second, counters):
        adding = asyncio.create_task(add(counters))
        commit = await second.request("commit")
        monkeypatch.setattr(store_channel, "now", lambda real=store_channel.now: real() + 602)
        with fails("OUTCOME_UNKNOWN", "did not answer"):
            await adding
        second.send({"type": "committed", "to": commit["line"], "version": 1})
        reading = asyncio.create_task(counters.read("a"))
        await answer_load(second, 2, version=1, json="1")
        assert await reading == 1


async def a_commit_waits_for_its_own_holder_in_a_bounded_queue_and_then_fails_as_not_stored(monkeypatch):
    monkeypatch.setattr(store_channel, "MAX_OPEN_REQUESTS", 1)
    async with connected() as (_, second, counters):
        second.name = "another"
        second.cut()
        await second.request("hello", 3)
        adding = await started(add(counters))
        with fails("OVERLOADED"):
            await counters.read("b")
        monkeypatch.setattr(store_channel, "now", lambda real=store_channel.now: real() + 600)
        with fails("STORE_UNAVAILABLE", "no connection"):
            await adding
        assert (await counters.read("a"), second.sent("commit")) == (0, [])


async def k13_a_commit_names_the_stamp_of_the_row_that_its_block_began_with():
    async def block():
        async with counters.open("b") as counter:
            counter.state += 1
            await gate.wait()

    async with connected() as (_, second, counters):
        gate, adding = asyncio.Event(), asyncio.gather(add(counters), block())
        old = await second.request("commit")
        second.send({"type": "committed", "to": old["line"], "version": 1, "stamp": "committed"})
        await answer_load(second, 2, version=0, stamp="before")
        again = asyncio.create_task(add(counters))
        new = await second.request("commit", 2)
        second.send({"type": "committed", "to": new["line"], "version": 2})
        await again
        await counters.read("b")
        second.send({"type": "drop_cache", "drop": 1})
        await second.request("cache_dropped")
        await asyncio.gather(counters.read("b"), answer_load(second, 3, version=0, stamp="after"))
        gate.set()
        late = await second.request("commit", 3)
        second.send({"type": "error", "to": late["line"], "code": "VERSION_CONFLICT", "message": ""})
        with fails("VERSION_CONFLICT"):
            await adding
        assert [it.get("base") for it in (old, new, late)] == [None, "committed", "before"]


async def k13_a_drop_in_the_leases_answer_empties_the_cache_once_and_repeats_a_load_under_way():
    async with connected() as (holder, second, counters):
        reading = asyncio.create_task(counters.read("b"))
        await second.request("load", 2)
        holder.say(own=dict.fromkeys(range(16), 7), drop=1)
        await holder.claim()
        assert not any(it.loaded for it in counters._runtime.store.cache.objects.values())
        await answer_load(second, 2, version=1, json="1")
        await answer_load(second, 3, version=1, json="2")
        assert await reading == 2
        holder.say(own=dict.fromkeys(range(16), 7), drop=1)
        await holder.claim()
        assert await counters.read("b") == 2
