"""Calls on the second connection and at the reserved path, against a holder whose lines the test writes."""

import asyncio
import json
from contextlib import asynccontextmanager

import httpx2
import pytest
from carts import idle, started
from leasehold import ObjectError, OutcomeUnknown
from leasehold.asgi import ShardMiddleware
from rooms import begun, note, raises, rooms
from support import PATIENCE_S, join, scripted, until

PATH = "http://test/.well-known/leasehold-call"
RUN = {"type": "run", "kind": "room", "key": "a", "epoch": 7, "method": "note", "args": '["hi"]'}


@asynccontextmanager
async def connected(kind=rooms):
    """The holder's side of the second connection, and the shards."""
    begun.clear()
    async with asyncio.timeout(PATIENCE_S), scripted() as holder:
        second = holder.objects
        async with join(holder, store="sqlite:x.db", store_timeout=2 * PATIENCE_S, kinds=[kind]) as shards:
            try:
                holder.say(own=dict.fromkeys(range(16), 7))
                await until(lambda: len(shards.held()) == 16 and shards._objects.store.channel.write)
                yield second, shards
            finally:
                holder.lets_go = True


async def answer(second, kind, number, **fields):
    second.send({"to": (await second.request(kind, number))["line"], **fields})


def client_of(shards):
    async def app(*_):
        raise AssertionError("the application got the request")

    return httpx2.AsyncClient(transport=httpx2.ASGITransport(ShardMiddleware(app, shards)))


async def m2_a_broken_connection_makes_a_call_unknown_repeats_a_read_and_drops_waiting_runs():
    async with connected() as (second, _):
        calling, reading = asyncio.create_task(note.call("b", "hi")), asyncio.create_task(rooms.at("b").read())
        second.send(RUN | {"run": 1})
        await until(lambda: second.sent("load") and second.sent("read"))
        second.cut()
        with raises(OutcomeUnknown, "OUTCOME_UNKNOWN", "broke"):
            await calling
        await answer(second, "load", 2, type="object", version=0)
        await answer(second, "read", 2, type="state", tag="t", json="[1]")
        assert (await reading, begun, len(second.sent("call")), second.sent("ran")) == ([1], [], 1, [])


async def m2_a_run_under_another_epoch_or_of_an_unknown_kind_gets_one_refusal():
    async with connected() as (second, _):
        second.send(RUN | {"run": 1, "epoch": 5})
        second.send(RUN | {"run": 2, "kind": "later"})
        second.send({"type": "withdraw", "run": 1})
        second.send(RUN | {"run": 3, "args": "[]"})
        await second.request("ran", 3)
        codes = [(line["run"], line["code"]) for line in second.sent("ran")]
        assert codes == [(1, "NOT_MINE"), (2, "UNKNOWN_METHOD"), (3, "INVALID_ARGUMENT")]


async def the_late_failure_of_a_cancelled_call_is_no_warning(caplog):
    async with connected() as (second, _):
        (await started(note.call("a", "hi"))).cancel()
        await idle()
        await answer(second, "call", 1, type="error", code="UNREACHABLE", message="too late")
        second.send(RUN | {"run": 1, "epoch": 5})
        await second.request("ran")
        assert "too late" not in caplog.text


async def m4_the_reserved_path_goes_to_the_holder_and_never_to_the_application():
    proof = {"Leasehold-Proof": "p"}
    async with connected() as (second, shards), client_of(shards) as client:
        for headers, body, status in [({}, b"{}", 403), (proof, b"\xff", 400), (proof, b" " * (4 * 2**20 + 1), 413)]:
            assert (await client.post(PATH, headers=headers, content=body)).status_code == status
        posting = asyncio.create_task(client.post(PATH, headers=proof, content="é"))
        await answer(second, "serve", 1, type="served", status=200, body="done")
        assert [(line["proof"], line["body"]) for line in second.sent("serve")] == [("p", "é")]
        assert ((await posting).text, (await posting).headers["content-type"]) == ("done", "application/x-leasehold")
        posting = asyncio.create_task(client.post(PATH, headers=proof))
        await second.request("serve", 2)
        second.cut()
        assert (await posting).status_code == 504


async def b4_a_call_is_not_begun_after_its_deadline_though_no_withdrawal_has_come():
    async with connected() as (second, _):
        second.send(RUN | {"run": 1, "args": '["late"]', "begin_by": 1})
        second.send(RUN | {"run": 2, "args": '["in time"]', "begin_by": 2**50})
        await answer(second, "load", 1, type="object", version=1, json="[]")
        await answer(second, "commit", 1, type="committed", version=2)
        second.send(RUN | {"run": 3, "method": "do_async", "args": "[0]", "begin_by": 1})
        await second.request("ran", 2)
        codes = {line["run"]: line.get("code") for line in second.sent("ran")}
        assert (begun, codes) == (["in time"], {1: "WITHDRAWN", 3: "WITHDRAWN"})


async def a_run_whose_outcome_is_in_a_commit_gets_no_ran_line_but_one_that_only_shares_its_turn_does():
    async with connected() as (second, _):
        second.send(RUN | {"run": 1, "args": '["good"]'})
        second.send(RUN | {"run": 2, "args": '["no"]'})
        await answer(second, "load", 1, type="object", version=1, json="[]")
        await answer(second, "commit", 1, type="committed", version=2)
        assert (await second.request("ran"))["run"] == 2


async def b4_the_time_that_a_call_has_waited_for_a_connection_counts_towards_its_timeout():
    async with connected() as (second, shards):
        second.cut()
        await until(lambda: shards._objects.store.channel.write is None)
        calling = asyncio.create_task(note.call("b", "hi", timeout=600))
        assert (await second.request("call"))["timeout_ms"] < 600_000
        calling.cancel()


async def the_fields_of_an_error_decide_what_it_says_and_its_text_does_not():
    held = "room: its method note has stopped processes, and is held; try again later"
    marked = json.dumps({"error": {"name": "Full", "message": "no room [TOO_LARGE]"}})
    plain = json.dumps({"error": {"name": "Full", "message": "no room"}})
    cases = [
        ({"type": "error", "code": "OVERLOADED", "message": "not now", "held": True}, (True, False)),
        ({"type": "error", "code": "OVERLOADED", "message": held}, (False, False)),
        ({"type": "error", "code": "INVALID_STATE", "message": "no room", "too_large": True}, (False, True)),
        ({"type": "error", "code": "INVALID_STATE", "message": "no room [TOO_LARGE]"}, (False, False)),
        ({"type": "outcome", "outcome": plain, "too_large": True}, (False, True)),
        ({"type": "outcome", "outcome": marked}, (False, False)),
    ]
    async with connected() as (second, _):
        for number, (line, expected) in enumerate(cases, 1):
            answering = asyncio.create_task(answer(second, "call", number, **line))
            with pytest.raises(ObjectError) as raised:
                await note.call("a", "hi")
            await answering
            assert (b"is held" in raised.value.body, raised.value.too_large) == expected, line


async def the_holders_error_about_a_commit_keeps_its_text_and_its_fields():
    async def change():
        async with rooms.open("a") as room:
            room.state.append("hi")

    async with connected() as (second, _):
        turn = asyncio.create_task(change())
        await answer(second, "load", 1, type="object", version=1, json="[]")
        await answer(second, "commit", 1, type="error", code="INVALID_STATE", message="no room", too_large=True)
        with pytest.raises(ObjectError) as raised:
            await turn
    assert (raised.value.message, raised.value.too_large) == ("no room", True)
