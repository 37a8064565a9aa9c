"""What an operator does to objects and sees of their turns, against a holder whose lines the test writes."""

import asyncio
from contextlib import aclosing, asynccontextmanager

import leasehold
import pytest
from carts import idle, started
from leasehold._objects.owner import long_turns, run_intake
from support import PATIENCE_S, join, scripted, until

counters = leasehold.Kind("counter", initial=int)
OF_A = {"kind": "counter", "key": "a", "epoch": 7}
OPERATION = {"type": "operation", "run": 1} | OF_A


@counters.method
def add(counter: leasehold.Turn[int]) -> int:
    counter.state += 1
    return counter.state


@asynccontextmanager
async def connected(state="5"):
    """The holder, and its side of the second connection. Unless `state` is `None`, the counter `a` is loaded."""
    async with asyncio.timeout(PATIENCE_S), scripted() as holder:
        second = holder.objects
        async with join(holder, store="sqlite:x.db", store_timeout=600, kinds=[counters]) as shards:
            try:
                holder.say(own={"0": 7}, shard_count=1)
                await until(lambda: shards.held() and shards._objects.store.channel.write)
                if state is not None:
                    reading = asyncio.create_task(counters.read("a"))
                    await answer(second, "load", type="object", version=3, json=state)
                    await reading
                yield holder, second
            finally:
                holder.lets_go = True


async def answer(second, request, number=1, **fields):
    second.send({"to": (await second.request(request, number))["line"], **fields})


def run(second, number, **fields):
    second.send({"type": "run", "run": number, "method": "add", "args": "[]"} | OF_A | fields)


async def heard(second):
    """Returns when the package has read all that was sent, and has said what it will."""
    count = len(second.sent("ran"))
    second.send(OPERATION | {"run": 1000 + count, "epoch": 1})
    await until(lambda: any(line["run"] == 1000 + count for line in second.sent("ran")))
    await idle()


async def ran(second, number):
    line = await until(lambda: next((it for it in second.sent("ran") if it["run"] == number), None))
    return line.get("code") or line["outcome"]


async def u9_an_operation_has_the_keys_turn_and_its_row_replaces_the_cached_one():
    async with connected() as (_, second), aclosing(counters.watch("a")) as states:
        assert await anext(states) == 5
        async with counters.open("a"):
            second.send(OPERATION)
            run(second, 2)
            await heard(second)
            assert not second.sent("operate")
        operate = await second.request("operate")
        assert operate == OPERATION | {"type": "operate", "line": operate["line"]}
        watching = await started(anext(states))
        await heard(second)
        assert not second.sent("commit")
        await answer(second, "operate", type="object", version=0)
        assert (await ran(second, 1), await watching) == ('{"result":null}', 0)
        commit = await second.request("commit")
        assert (commit["version"], commit["json"], len(second.sent("load"))) == (0, "1", 1)
        await answer(second, "commit", type="committed", version=1)


async def u9_an_operation_parts_the_runs_that_would_share_a_commit():
    async with connected() as (_, second):
        async with counters.open("a"):
            run(second, 2)
            second.send(OPERATION)
            run(second, 3)
            await heard(second)
        await answer(second, "commit", type="committed", version=4)
        await answer(second, "operate", type="object", version=0)
        await answer(second, "commit", 2, type="committed", version=1)
        commits = [[(it["run"], it["outcome"]) for it in commit["runs"]] for commit in second.sent("commit")]
        assert commits == [[(2, '{"result":6}')], [(3, '{"result":1}')]]


@pytest.mark.parametrize("kind", ["counter", "not-declared"])
async def u9_an_operation_loads_nothing_and_a_hand_over_waits_for_its_answer(kind):
    async with connected(state=None) as (holder, second):
        second.send(OPERATION | {"kind": kind})
        await second.request("operate")
        holder.say(leaving={"0": 60_000}, shard_count=1)
        await holder.claim()
        await heard(second)
        assert holder.sent("claim")[-1]["have"] == {"0": 7}
        await answer(second, "operate", type="object", version=0)
        await holder.claim(have={})
        assert (await ran(second, 1), second.sent("load")) == ('{"result":null}', [])


@pytest.mark.parametrize("code", ["STORE_UNAVAILABLE", None])
async def u9_after_a_failed_operation_the_object_is_loaded_again(code):
    async with connected() as (_, second):
        second.send(OPERATION)
        await second.request("operate")
        if code:
            await answer(second, "operate", type="error", code=code, message="away")
            assert await ran(second, 1) == code
        else:
            second.cut()
            await second.request("hello", 2)
        reading = asyncio.create_task(counters.read("a"))
        await answer(second, "load", 2, type="object", version=0)
        assert (await reading, len(second.sent("operate")), len(second.sent("ran"))) == (0, 1, bool(code))


async def u9_a_waiting_operation_is_refused_as_a_run_is(monkeypatch):
    monkeypatch.setattr(run_intake, "MAX_WAITING_TURNS", 2)
    async with connected() as (holder, second), counters.open("a"):
        for number in (1, 2, 3):
            second.send(OPERATION | {"run": number})
        second.send(OPERATION | {"run": 4, "key": "b", "epoch": 5})
        second.send({"type": "withdraw", "run": 1})
        assert [await ran(second, number) for number in (1, 3, 4)] == ["WITHDRAWN", "OVERLOADED", "NOT_MINE"]
        holder.say(leaving={"0": 60_000}, shard_count=1)
        assert (await ran(second, 2), second.sent("operate")) == ("NOT_MINE", [])


@pytest.fixture
def soon(monkeypatch):
    monkeypatch.setattr(long_turns, "REPORT_S", 0.005)
    monkeypatch.setattr(long_turns, "LONG_S", 0.05)


async def report(second, **of_first):
    def latest():
        turns = second.sent("long_turns")[-1]["turns"] if second.sent("long_turns") else None
        return turns and turns[0].items() >= of_first.items() and turns

    return await until(latest)


async def u9_long_turns_are_reported_and_then_once_that_none_is_left(soon):
    async with connected() as (_, second):
        async with counters.open("a"):
            run(second, 1)
            run(second, 2)
            [turn] = await report(second, waiting=2)
            assert turn == OF_A | {"ms": turn["ms"], "waiting": 2} and turn["ms"] >= 50
        await report(second, method="add", waiting=0)
        await answer(second, "commit", type="committed", version=4)
        await until(lambda: not second.sent("long_turns")[-1]["turns"])
        await asyncio.sleep(10 * long_turns.REPORT_S)
        assert [bool(line["turns"]) for line in second.sent("long_turns")[-2:]] == [True, False]


async def u9_only_the_longest_turns_are_reported(soon, monkeypatch):
    monkeypatch.setattr(long_turns, "MAX_REPORTED", 2)
    async with connected(state=None) as (_, second):
        for number, key in enumerate("cab", 1):
            run(second, number, key=key)
            await answer(second, "load", number, type="object", version=0)
        await second.request("commit", 3)
        await until(lambda: any(line["turns"][-1]["ms"] > 200 for line in second.sent("long_turns")))
        assert [turn["key"] for turn in await report(second)] == ["c", "a"]
        for number in (1, 2, 3):
            await answer(second, "commit", number, type="committed", version=1)
