"""Attempts and their signals, against a holder whose lines the test writes."""

import asyncio
import json
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass

import pytest
from carts import idle, started
from leasehold import AttemptEnded, Kind, ObjectError, Rejected
from leasehold._objects import channel
from rooms import MINUTE, note, raises
from support import forever, joined, until
from test_call_link import answer, connected

TASK = {"kind": "job", "key": "a", "task": "work", "args": "[]", "id": "9"}
ATTEMPT = TASK | {"type": "attempt", "attempt": 1, "count": 1}
STOP = {"type": "stop_attempt", "attempt": 1, "why": "timeout"}


@dataclass
class Report:
    text: str


class Jobs:
    """A kind whose task `work` runs `body`."""

    def __init__(self, body):
        self.kind, self.begun = Kind("job", initial=int), []

        async def work(task):
            self.begun.append(task)
            return await body(task)

        def done(job, result: Report | str): ...

        self.done = self.kind.method(done)
        self.work = self.kind.task(tries=2, timeout=1.5, limit=3, then=self.done)(work)

    async def begin(self):
        before = len(self.begun)
        self.holder.send(ATTEMPT)
        return (await until(lambda: self.begun[before:]))[0]

    async def outcome(self):
        return json.loads((await self.holder.request("attempt_done"))["outcome"])


@asynccontextmanager
async def serving(body=forever):
    jobs = Jobs(body)
    async with connected(jobs.kind) as (jobs.holder, shards):
        jobs.store = shards._objects.store
        yield jobs
    await until(lambda: not jobs.store.attempts.running)


async def each_connection_hears_of_each_task_also_of_a_late_one():
    async with serving() as jobs:
        options = {"task": "work", "tries": 2, "timeout_ms": 1500, "limit": 3, "then": "done"}
        assert (await jobs.holder.request("task")).items() >= options.items()
        jobs.kind.task(name="late")(lambda _: None)
        defaults = {"tries": 5, "timeout_ms": 300_000, "limit": 256}
        assert (await jobs.holder.request("task", 2)).items() >= defaults.items()
        jobs.holder.cut()
        await jobs.holder.request("task", 4)
        assert [line["task"] for line in jobs.holder.sent("task")] == ["work", "late"] * 2


async def j7_the_holder_gets_the_cancel_of_a_name_that_is_set_again():
    async def set_again():
        async with jobs.kind.open("a") as job:
            job.cancel("a")
            for name in "ab":
                job.send(jobs.done, "a", "", after=MINUTE, name=name)

    async with serving() as jobs:
        turn = asyncio.create_task(set_again())
        await answer(jobs.holder, "load", 1, type="object", version=1, json="0")
        await answer(jobs.holder, "commit", 1, type="committed", version=1)
        await turn
        assert jobs.holder.sent("commit")[0]["cancels"] == ["a"]


async def j2_the_signal_cancels_once_and_the_answer_waits_for_the_clean_up(caplog):
    cleaning, cleaned = asyncio.Event(), asyncio.Event()

    async def body(_):
        try:
            await forever()
        finally:
            cleaning.set()
            await cleaned.wait()

    async with serving(body) as jobs:
        task = await jobs.begin()
        assert not task.has_ended
        jobs.holder.send(STOP)
        await cleaning.wait()
        jobs.store.receive(STOP)
        with raises(AttemptEnded, "ATTEMPT_ENDED", "its timeout"):
            await task.call(jobs.done, "late")
        await idle()
        assert task.has_ended and jobs.store.attempts.running
        cleaned.set()
        assert (await jobs.outcome())["error"]["name"] == "CancelledError"
        assert (jobs.holder.sent("attempt_call"), caplog.text) == ([], "")


@pytest.mark.parametrize(
    ("lines", "code"),
    [
        ([ATTEMPT | {"task": "later"}], "UNKNOWN_METHOD"),
        ([ATTEMPT | {"args": "[1]"}], "INVALID_ARGUMENT"),
        ([ATTEMPT, STOP], "WITHDRAWN"),
    ],
)
async def an_attempt_that_cannot_begin_gets_a_refusal(lines, code):
    async with serving() as jobs:
        for line in lines:
            jobs.store.receive(line)
        assert ((await jobs.holder.request("attempt_done"))["code"], jobs.begun) == (code, [])


class Unprintable(Exception):
    def __str__(self):
        raise ValueError


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (ValueError("\ud800" * 3000), {"error": {"name": "ValueError", "message": "?" * 1899 + "…" + "?" * 100}}),
        (asyncio.CancelledError(), {"error": {"name": "CancelledError", "message": ""}}),
        (Unprintable(), {"error": {"name": "Unprintable", "message": "its __str__ raised ValueError"}}),
        (ExceptionGroup("", [Rejected("no", "NO")]), {"rejected": {"code": "NO", "message": "no"}}),
    ],
)
async def j3_any_exception_is_an_outcome_and_only_a_rejection_is_not_logged(error, outcome, caplog):
    async def body(_):
        raise error

    async with serving(body) as jobs:
        await jobs.begin()
        found = await jobs.outcome()
        if "error" in found:
            assert found["error"].pop("traceback") and isinstance(found["error"].pop("causes"), list)
            assert found["error"].pop("context") == []
        assert found == outcome
        assert caplog.messages == ["attempt 1 of the task job.work of 'a' failed"] * ("error" in outcome)


@pytest.mark.parametrize(
    ("result", "text"),
    [(Report("hi"), "{'result': {'text': 'hi'}}"), ("x" * (2**20 - 4), "{'result': 'x"), ("x" * (2**20 - 3), "limit")],
    ids=["record", "largest", "too large"],
)
async def m14_a_result_without_a_type_is_written_as_the_argument_of_then(result, text):
    async with serving(lambda _: asyncio.sleep(0, result)) as jobs:
        await jobs.begin()
        assert text in str(await jobs.outcome())[:500]


@pytest.mark.parametrize(("has_then", "text"), [(True, "does not fit its `then`"), (False, "{'result': None}")])
async def m14_a_result_must_fit_then_and_is_dropped_without_one(has_then, text):
    async with serving() as jobs:

        @jobs.kind.task(then=jobs.done if has_then else None)
        async def count(_) -> int:
            return 7

        jobs.holder.send(ATTEMPT | {"task": "count"})
        assert text in str(await jobs.outcome())


async def j2_a_broken_connection_ends_attempts_and_nothing_of_them_reaches_the_next():
    may_end = asyncio.Event()

    async def deaf(_):
        try:
            await forever()
        finally:
            await may_end.wait()

    async with serving(deaf) as jobs:
        first = await jobs.begin()
        sent = await started(first.call(jobs.done, "sent"))
        await jobs.holder.request("attempt_call")
        jobs.store.channel.write = None
        unsent = await started(first.call(jobs.done, "unsent"))
        # As in a thread, which checks the attempt before the event loop gets its call.
        checked = first._call(jobs.done, ("checked",))
        jobs.holder.cut()
        await jobs.holder.request("task", 2)
        second = await jobs.begin()
        may_end.set()
        for call in (sent, unsent, checked.run()):
            with raises(AttemptEnded, "ATTEMPT_ENDED", "connection"):
                await call
        await until(lambda: len(jobs.store.attempts.running) == 1)
        calling = asyncio.create_task(second.call(jobs.done, "next"))
        await answer(jobs.holder, "attempt_call", 2, type="outcome", outcome='{"result":7}')
        assert (await calling, jobs.holder.sent("attempt_done")) == (7, [])


async def j4_the_call_of_an_attempt_has_no_deadline(monkeypatch):
    async with serving() as jobs:
        task = await jobs.begin()
        own, ordinary = await started(task.call(jobs.done, "")), await started(jobs.done.call("a", "", timeout=3600))
        later = channel.now() + 10**6
        monkeypatch.setattr(channel, "now", lambda: later)
        with pytest.raises(ObjectError, match="did not answer"):
            await ordinary
        await answer(jobs.holder, "attempt_call", 1, type="outcome", outcome='{"result":7}')
        assert await own == 7


async def j2_an_attempt_calls_only_its_own_kind_and_not_inside_a_turn():
    async with serving() as jobs:
        task = await jobs.begin()
        with pytest.raises(TypeError, match="a method of the kind job"):
            await task.call(note, "hi")
        loading = asyncio.create_task(answer(jobs.holder, "load", 1, type="object", version=0))
        async with jobs.kind.open("a"):
            with raises(ObjectError, "NESTED_TURN"):
                await task.call(jobs.done, "")
        await loading


async def an_attempt_has_the_context_of_the_join_and_not_of_its_cause_or_another_attempt():
    user, seen = ContextVar("user"), []

    async def body(_):
        seen.append(user.get(None))
        user.set("attempt")
        return ""

    user.set("join")
    async with serving(body) as jobs:
        user.set("turn")
        for number in (1, 2):
            jobs.store.receive(ATTEMPT | {"attempt": number})
        await jobs.holder.request("attempt_done", 2)
    assert seen == ["join", "join"]


async def a_plain_function_runs_in_a_thread_and_ends_at_a_refused_call():
    async with serving() as jobs:
        jobs.kind.task(name="plain")(lambda task: task.call_blocking(jobs.done, task.call_blocking(jobs.done, "a")))
        jobs.holder.send(ATTEMPT | {"task": "plain"})
        await answer(jobs.holder, "attempt_call", 1, type="outcome", outcome='{"result":"b"}')
        await answer(jobs.holder, "attempt_call", 2, type="error", code="ATTEMPT_ENDED", message="replaced")
        assert (await jobs.outcome())["error"]["name"] == "AttemptEnded"
        assert [line["args"] for line in jobs.holder.sent("attempt_call")] == ['["a"]', '["b"]']


async def j5_a_stop_gives_the_holder_all_the_time_that_attempts_may_take():
    async with joined(stop_drain=3600) as (holder, shards):
        asked_at = asyncio.get_running_loop().time()
        leaving = await started(shards.leave())
        await holder.claim(leave=True)
        has_waited = not leaving.done()
        holder.say(left=True)
        await leaving
    assert has_waited and shards._executor._leave_timer.when() > asked_at + 60 + 1.5 * 3600 + 2
