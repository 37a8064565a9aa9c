"""Methods and calls: their outcomes, their types, shared commits, deadlines and hand-overs."""

import asyncio
import json
import pickle
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated

import leasehold
import pytest
from carts import idle, started
from leasehold import InvalidOption, Kind, MethodError, NotRun, ObjectError, Rejected, Turn
from leasehold._core.caller import Caller, current
from leasehold._objects.owner import batch, run_intake
from pydantic import Field
from rooms import begun, blocked, broken, note, notes, opened, raises, rooms, run
from support import until
from web import begin_move, key_on


@dataclass
class Line:
    text: str
    at: datetime


typed = Kind("typed", initial=int)


@typed.method(name="repeat.v2")
def repeat(_: Turn[int], line: Line, times: int = 2) -> list[Line]:
    return [line] * times if times else "none"


@pytest.fixture(autouse=True)
def slices_of_any_length(monkeypatch):
    """A busy machine must not end a shared commit early."""
    monkeypatch.setattr(batch, "SLICE_S", 600)


def all_of(*calls):
    return asyncio.gather(*calls, return_exceptions=True)


def sizes_of_commits(shop):
    return [len(commit["runs"]) for commit in shop.sent("commit")]


async def m1_the_constraints_of_a_parameter_are_checked():
    tills = Kind("till", initial=int)

    @tills.method
    def pay(till: Turn[int], amount: Annotated[int, Field(gt=0)]) -> int:
        return amount

    async with opened(tills):
        assert await pay.call("a", 1) == 1
        with raises(NotRun, "INVALID_ARGUMENT", "greater than 0"):
            await pay.call("a", -1)


async def m1_arguments_and_results_keep_their_types():
    line = Line("hi", datetime(2030, 1, 1, tzinfo=UTC))
    async with opened(typed):
        assert await repeat.call("a", line) == [line, line]
        plain = {"text": "hi", "at": "2030-01-01T00:00:00+00:00"}
        assert await typed.at("a").call("repeat.v2", plain | {"of a later release": 1}, 1) == [plain]
        with raises(NotRun, "INVALID_STATE", "result of typed.repeat.v2 cannot be encoded: expected list"):
            await repeat.call("a", line, 0)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [((), "the argument line is missing"), ((1, 2, 3), "takes 2 arguments"), ((5,), "line: expected")],
)
async def m1_a_bad_argument_is_named_and_refused_by_the_caller_and_by_the_owner(arguments, text):
    async with opened(typed) as shop:
        with raises(NotRun, "INVALID_ARGUMENT", text):
            await repeat.call("a", *arguments)
        assert not shop.sent("call")
        with raises(NotRun, "INVALID_ARGUMENT", text):
            await typed.at("a").call("repeat.v2", *arguments)
        assert not shop.sent("load")


async def m1_a_bad_key_option_or_size_is_refused_before_anything_is_sent():
    async with opened() as shop:
        for key, options in [("", {}), ("\0", {}), (5, {}), ("a", {"timeout": 3601}), ("a", {"idempotency_key": ""})]:
            with raises(NotRun, "INVALID_FIELD", next(iter(options), "key")):
                await note.call(key, "hi", **options)
        for value, text in [("x" * 2**20, "the limit is 1048576"), ({1}, "JSON has no set")]:
            with raises(NotRun, "INVALID_ARGUMENT", text):
                await note.call("a", value)
        assert not shop.lines


async def m1_a_result_that_does_not_fit_the_callers_definition_says_that_the_method_has_run():
    older = Kind("room", initial=list)

    @older.method(name="note")
    def older_note(_, text: str) -> str: ...

    async with opened():
        older._runtime = rooms._runtime
        with raises(ObjectError, "INVALID_RESULT", "has run"):
            await older_note.call("a", "hi")


def m1_a_bad_definition_is_refused_at_the_start():
    def opaque(turn, what: complex): ...

    kind = Kind("k", initial=dict)
    for function in (lambda: 0, lambda turn, *more: 0, lambda turn, *, only: 0):
        with pytest.raises(InvalidOption, match="only positional"):
            kind.method(name="m")(function)
    method = kind.method(opaque)
    for mistake, text in [
        (lambda: kind.method(opaque), "defined already"),
        (lambda: kind.method("say"), "name="),
        (lambda: method.call_blocking("a", 1j), "list it in `kinds`"),
        (lambda: leasehold.join("m:1", name="a", store="sqlite:x", kinds=[kind]), "k.opaque: the type of what"),
        (lambda: leasehold.join("m:1", name="a", store="sqlite:x", kinds=kind), "must be a list"),
        (lambda: leasehold.join("m:1", name="a", kinds=[rooms]), "need the option store"),
    ]:
        with pytest.raises(InvalidOption, match=text):
            mistake()


async def m1_threads_and_other_event_loops_call_and_read_and_the_loop_itself_cannot_block():
    def in_thread():
        room = rooms.at("a")
        return (
            note.call_blocking("a", 1),
            room.call_blocking("note", 2),
            asyncio.run(note.call("a", 3)),
            room.read_blocking(),
        )

    async with opened():
        assert await asyncio.to_thread(in_thread) == (1, 2, 3, [1, 2, 3])
        with pytest.raises(RuntimeError, match="would block the event loop"):
            note.call_blocking("a", 4)
    with raises(NotRun, "UNREACHABLE", "has left"):
        await note.call("a", 5)


async def m1_a_thread_reads_entries():
    def in_thread():
        chat = rooms.at("a").log("chat")
        return chat.get_blocking(2), chat.page_blocking()

    async with opened():
        async with rooms.open("a") as turn:
            turn.log("chat").append("first")
            turn.log("chat").append("second")
        assert await asyncio.to_thread(in_thread) == ("second", [(1, "first"), (2, "second")])


async def m1_a_method_does_not_see_the_context_of_its_caller():
    user = ContextVar("user", default=None)
    async with opened():
        user.set("ann")
        assert await run(lambda _: user.get()) is None


async def m2_case_92_a_methods_own_error_comes_back_after_one_run_and_stores_nothing(caplog):
    async with opened():
        broken.add("bad")
        with raises(MethodError, "METHOD_ERROR", "KeyError: 'bad'") as failed:
            await note.call("a", "bad")
        with raises(Rejected, "NO", "not this one") as rejected:
            await note.call("a", "no")
        assert (begun, await notes(), caplog.text.count("Traceback")) == (["bad", "no"], [], 1)
    # Task queues pickle errors.
    for error in (failed.value, rejected.value, NotRun("INVALID_ARGUMENT", "why", "why")):
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), copy.status, copy.body) == (type(error), str(error), error.status, error.body)


async def m2_case_92_a_cancellation_that_a_method_lets_out_is_its_own_error():
    async def await_cancelled(_):
        begun.append("once")
        (future := asyncio.Future()).cancel()
        await future

    async with opened():
        with raises(MethodError, "METHOD_ERROR", "cancelled"):
            await run(await_cancelled)
        assert begun == ["once"]


async def m3_a_call_inside_a_turn_fails_at_once_and_points_to_send():
    async def nested(_):
        assert await notes("b") == []
        await note.call("b", "hi")

    async with opened():
        with raises(MethodError, "METHOD_ERROR", "use send"):
            await run(nested)
        async with rooms.open("a"):
            with raises(ObjectError, "NESTED_TURN", "use send"):
                await asyncio.to_thread(note.call_blocking, "b", "hi")


async def m3_a_hand_over_waits_for_the_running_method_and_passes_the_waiting_calls_on():
    async with opened() as shop:
        slow, release = await blocked()
        waiting = await started(all_of(note.call("a", 1), note.call("a", 2)))
        moving = await shop.begin_move()
        await idle()
        assert ([line["tried"]["code"] for line in shop.sent("call")], moving.done()) == (["NOT_MINE"] * 2, False)
        release()
        assert ((await moving).handed_over, await slow, begun) == (True, None, [])
        await shop.test.assign(0)
        assert sorted(await waiting) == [2, 3]


async def m3_a_leaving_shard_admits_only_the_calls_of_requests_that_hold_a_shard_and_for_half_the_grace():
    async def as_request(held_key, text):
        current.set(caller := Caller())
        if held_key is None:
            return await note.call(key, text), caller.entered
        async with shop.shards.enter(held_key):
            return await note.call(key, text), caller.entered

    async with opened(shard_count=2) as shop:
        key, other = (key_on(shop.shards, shard) for shard in (0, 1))
        async with shop.shards.enter(key) as entry:
            moving = await begin_move(shop.test, entry.lease)
            plain = await started(as_request(None, "plain"))
            assert await asyncio.create_task(as_request(other, "holds")) == (1, True)
            shop.near_half_grace()
            await until(shop.shards._objects.store.cache.objects[rooms._kind, key].shard.turns_are_over)
            late = await started(as_request(other, "late"))
            assert begun == ["holds"]
        await moving
        await shop.test.assign(0)
        assert sorted(await all_of(plain, late)) == [(2, True), (3, True)]


async def m5_plain_methods_share_a_commit_and_nothing_leaves_before_it_is_durable():
    async with opened() as shop:
        broken.add("bad")
        shop.holding = {"commit"}
        calls = await started(
            all_of(*(note.call("a", text) for text in ("x", "bad", "no", "y")), run(lambda it: it.state))
        )
        commit = await shop.held()
        reading = await started(rooms.read("a"))
        assert (json.loads(commit["json"]), shop.sent("ran"), reading.done()) == (["x", "y"], [], False)
        shop.pass_on(commit)
        assert await reading == ["x", "y"]
        assert [getattr(it, "code", it) for it in await calls] == [1, "METHOD_ERROR", "NO", 2, ["x", "y"]]
        assert sizes_of_commits(shop) == [2]


async def m5_an_async_method_and_a_deletion_each_end_a_shared_commit():
    async def alone(room):
        room.state.append(list(await rooms.read("a")))

    async with opened() as shop:
        calls = [note.call("a", 1), note.call("a", 2), run(alone), run(lambda it: [it.state, it.delete()][0])]
        assert await all_of(*calls, note.call("a", 3)) == [1, 2, None, [1, 2, [1, 2]], 1]
        assert (sizes_of_commits(shop), await notes()) == ([2, 1, 1, 1], [3])


async def m5_a_shared_commit_ends_at_256_runs_and_before_the_limits_of_a_turn():
    def fill(room):
        return [room.log("chat").append(0) for _ in range(4000)][-1]

    async with opened() as shop:
        assert await all_of(*(note.call("a", 0) for _ in range(260))) == list(range(1, 261))
        assert await all_of(*(run(fill) for _ in range(3))) == [4000, 8000, 12_000]
        assert sizes_of_commits(shop) == [256, 4, 2, 1]


async def m5_after_a_refused_commit_its_runs_go_one_by_one():
    async with opened() as shop:
        shop.holding = {"commit"}
        calls = await started(all_of(*(note.call("a", text) for text in ("x", "refused", "y"))))
        for is_refused in (True, False, True, False):
            commit = await shop.held()
            shop.fail(commit, "INVALID_STATE") if is_refused else shop.pass_on(commit)
        assert [getattr(it, "code", it) for it in await calls] == [1, "INVALID_STATE", 2]
        assert (sizes_of_commits(shop), await notes()) == ([3, 1, 1, 1], ["x", "y"])


async def m5_an_unknown_commit_is_unknown_for_all_that_built_on_it():
    async with opened() as shop:
        shop.test.fail_next_commit(stored=False)
        # The two calls are repeated in any order.
        assert await all_of(note.call("a", "x"), run(lambda room: room.state)) in ([1, ["x"]], [1, []])
        assert [line["tried"]["code"] for line in shop.sent("call")] == ["OUTCOME_UNKNOWN"] * 2


async def m5_a_state_that_cannot_be_stored_fails_only_its_own_call():
    async with opened():
        results = await all_of(note.call("a", "x"), run(lambda room: room.state.append({1})), note.call("a", "y"))
        assert [getattr(it, "code", it) for it in results] == [1, "INVALID_STATE", 2]


async def m5_the_calls_that_wait_for_a_key_are_bounded(monkeypatch):
    monkeypatch.setattr(run_intake, "MAX_WAITING_TURNS", 3)
    async with opened():
        slow, release = await blocked()
        calls = await started(all_of(*(note.call("a", number) for number in range(4))))
        release()
        assert ([getattr(it, "code", it) for it in await calls], await slow) == ([2, 3, 4, "OVERLOADED"], None)
