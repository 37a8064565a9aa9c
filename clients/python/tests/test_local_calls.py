"""Calls for the process's own objects, against a holder whose lines the test writes."""

import asyncio
from contextlib import asynccontextmanager
from contextvars import ContextVar

from leasehold import NotRun, OutcomeUnknown
from leasehold._objects import channel
from leasehold._objects.owner import local_calls
from rooms import begun, do, do_async, note, raises, rooms, step
from support import GREETING, PATIENCE_S, join, scripted, until

CALL_ID = {"random": "abc", "expires": 1}
UNKNOWN = {"type": "error", "code": "OUTCOME_UNKNOWN", "message": "as scripted"}


@asynccontextmanager
async def connected(features=("local_calls",)):
    """The holder's side of the second connection. The room `a` is loaded."""
    begun.clear()
    async with asyncio.timeout(PATIENCE_S), scripted() as holder:
        holder.greetings = [GREETING | {"features": list(features)}]
        second = holder.objects
        async with join(holder, store="sqlite:x.db", store_timeout=2 * PATIENCE_S, kinds=[rooms]) as shards:
            try:
                holder.say(own=dict.fromkeys(range(16), 7))
                await until(lambda: len(shards.held()) == 16 and shards._objects.store.channel.write)
                await asyncio.gather(rooms.read("a"), answer(second, "load", type="object", version=0))
                yield second
            finally:
                holder.lets_go = True


async def answer(second, kind, number=1, **fields):
    line = await second.request(kind, number)
    second.send({"to": line["line"], **fields})
    return line


def start(method, *arguments, **options):
    return asyncio.create_task(method.call("a", *arguments, **options))


async def m1_a_local_call_sends_only_its_commit_and_is_answered_once_that_is_durable():
    async with connected() as second:
        calling = start(note, "hi")
        commit = await second.request("commit")
        [run] = commit["runs"]
        assert (run["method"], run["timeout_ms"], run["outcome"], calling.done()) == ("note", 30_000, '{"result":1}', False)

        second.send({"type": "committed", "to": commit["line"], "version": 1})
        assert (await calling, second.sent("call"), second.sent("called")) == (1, [], [])


async def m1_a_local_call_that_stores_nothing_is_only_counted_by_the_holder():
    async with connected() as second:
        assert await start(do, step(lambda _: "long")) == "long"
        notice = await second.request("called")
        assert (notice["method"], notice["tried"]["outcome"], second.sent("commit")) == ("do", '{"result":null}', [])


async def m1_a_local_method_does_not_see_its_callers_context():
    user = ContextVar("user", default="nobody")
    async with connected():
        user.set("ann")
        assert await do.call("a", step(lambda _: user.get())) == "nobody"


async def m2_an_unknown_local_commit_is_repeated_under_its_id_and_a_refusal_then_means_unknown():
    async with connected() as second:
        calling = start(note, "hi")
        [run] = (await second.request("commit"))["runs"]
        second.send({"type": "unsettled", "call": run["call"], "id": CALL_ID})
        await answer(second, "commit", **UNKNOWN)

        call = await answer(second, "call", type="error", code="OVERLOADED", message="full")
        assert (call["tried"]["id"], call["tried"]["code"], call["args"]) == (CALL_ID, "OUTCOME_UNKNOWN", '["hi"]')
        with raises(OutcomeUnknown, "OUTCOME_UNKNOWN", "full"):
            await calling


async def m2_an_unknown_local_commit_without_an_id_is_not_repeated():
    async with connected() as second:
        calling = start(note, "hi")
        await answer(second, "commit", **UNKNOWN)
        with raises(OutcomeUnknown, "OUTCOME_UNKNOWN"):
            await calling
        await second.request("called")
        assert second.sent("call") == []


async def m2_the_holder_takes_over_a_local_call_whose_commit_is_refused():
    async with connected() as second:
        calling = start(note, "hi")
        await answer(second, "commit", type="error", code="VERSION_CONFLICT", message="as scripted")
        call = await answer(second, "call", type="outcome", outcome='{"result":7}')
        assert (await calling, call["tried"]["code"], call["tried"]["id"]) == (7, "VERSION_CONFLICT", None)


async def m2_a_waiting_local_call_outlives_the_connection():
    async with connected() as second:
        calling = asyncio.create_task(note.call("b", "hi"))
        await second.request("load", 2)
        second.cut()
        await answer(second, "load", 3, type="object", version=0)
        await answer(second, "commit", type="committed", version=1)
        assert (await calling, begun) == (1, ["hi"])


async def b4_at_its_deadline_a_waiting_local_call_is_withdrawn_and_a_running_one_is_unknown(monkeypatch):
    time = local_calls.now()
    monkeypatch.setattr(local_calls, "now", lambda: time)
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    async def wait(_):
        has_begun.set()
        await may_end.wait()

    async with connected() as second:
        running, waiting = start(do_async, step(wait), timeout=0.05), start(note, "late", timeout=0.05)
        await has_begun.wait()
        time += 1
        call = await answer(second, "call", type="error", code="UNREACHABLE", message="too late")
        with raises(NotRun, "UNREACHABLE"):
            await waiting

        time += 1
        with raises(OutcomeUnknown, "OUTCOME_UNKNOWN", "timeout"):
            await running
        may_end.set()
        await second.request("called")
        assert (call["tried"]["code"], begun) == ("WITHDRAWN", [])


async def c10_a_local_call_of_an_object_with_a_held_method_is_left_to_the_holder():
    async with connected() as second:
        calling = asyncio.create_task(note.call("b", "hi"))
        await second.request("load", 2)
        second.send({"type": "held", "work": [{"kind": "room", "key": "b", "work": "method", "method": "note"}]})
        await answer(second, "load", 2, type="object", version=0)
        await answer(second, "call", type="error", code="OVERLOADED", message="held")
        with raises(NotRun, "OVERLOADED"):
            await calling

        # Now the hold is known, and the next call does not wait for the object's turn.
        _, call = await asyncio.gather(note.call("b", "hi"), answer(second, "call", 2, type="outcome", outcome='{"result":0}'))
        assert (begun, "tried" in call) == ([], False)


async def m2_a_local_call_that_the_holder_takes_over_keeps_its_deadline(monkeypatch):
    async with connected() as second:
        calling = start(note, "hi", timeout=300)
        commit = await second.request("commit")
        monkeypatch.setattr(local_calls, "now", lambda real=local_calls.now: real() + 290)
        second.send({"type": "error", "to": commit["line"], "code": "VERSION_CONFLICT", "message": "as scripted"})
        await second.request("call")

        monkeypatch.setattr(channel, "now", lambda real=channel.now: real() + 15)
        with raises(OutcomeUnknown, "OUTCOME_UNKNOWN", "did not answer"):
            await calling


async def a_call_with_an_idempotency_key_or_beyond_the_limit_goes_through_the_holder(monkeypatch):
    monkeypatch.setattr(local_calls, "MAX_LOCAL_CALLS", 1)
    async with connected() as second:
        calls = [start(note, "keyed", idempotency_key="k"), start(note, "local"), start(note, "beyond")]
        await answer(second, "commit", type="committed", version=1)
        lines = [await answer(second, "call", number, type="outcome", outcome='{"result":0}') for number in (1, 2)]
        await asyncio.gather(*calls)
        assert (begun, ["tried" in line for line in lines]) == (["local"], [False, False])


async def a_holder_without_the_feature_gets_every_call():
    async with connected(features=()) as second:
        result, _ = await asyncio.gather(start(note, "hi"), answer(second, "call", type="outcome", outcome='{"result":7}'))
        assert (result, begun) == (7, [])
