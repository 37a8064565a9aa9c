"""The time that a plain `def` task reports to its holder leaves out its waits for a busy event loop."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from leasehold._core import stopwatch
from leasehold._core.clock import now
from leasehold._objects.owner import stopwatches
from support import PATIENCE_S, until
from test_call_link import answer
from test_task_link import ATTEMPT, serving

LONG_S = 10_000


@pytest.fixture
def pass_long_time(monkeypatch):
    """A function that moves the clock of the stopwatches on by `LONG_S`."""
    jumps = []
    for module in (stopwatch, stopwatches):
        monkeypatch.setattr(module, "now", lambda: now() + sum(jumps))
    return lambda: jumps.append(LONG_S)


@pytest.fixture
def slow_loop(monkeypatch, pass_long_time):
    """Each request from a thread waits `LONG_S` for the event loop."""
    submit = asyncio.run_coroutine_threadsafe

    def submit_late(work, loop):
        pass_long_time()
        return submit(work, loop)

    monkeypatch.setattr(asyncio, "run_coroutine_threadsafe", submit_late)


async def begin(jobs, function):
    """Starts a task that runs `function`, and returns its thread."""
    threads, may_run = [], threading.Event()

    def plain(task):
        threads.append(threading.current_thread())
        may_run.wait(PATIENCE_S)
        function(task)

    jobs.kind.task(output=str)(plain)
    jobs.holder.send(ATTEMPT | {"task": "plain"})

    # The step that starts the thread counts in full, so it must be over before the clock moves.
    await until(lambda: threads)
    may_run.set()
    return threads[0]


async def seconds_used(jobs):
    """Waits for the attempt to succeed, and returns the time that it has reported."""
    assert "result" in await jobs.outcome()
    return sum(ms for line in jobs.holder.sent("time_used") for _, ms in line["attempt_ms"]) / 1000


def directly(function, *arguments):
    function(*arguments)


def without_context(function, *arguments):
    with ThreadPoolExecutor() as pool:
        pool.submit(function, *arguments).result()


async def j12_the_own_time_of_a_thread_counts(pass_long_time):
    async with serving() as jobs:
        await begin(jobs, lambda _: pass_long_time())
        assert await seconds_used(jobs) > LONG_S / 2


@pytest.mark.parametrize("run", [directly, without_context])
async def j12_emit_blocking_pauses_the_timeout(slow_loop, run):
    async with serving() as jobs:
        await begin(jobs, lambda task: run(task.emit_blocking, "word"))
        assert await seconds_used(jobs) < LONG_S / 2


@pytest.mark.parametrize("run", [directly, without_context])
async def j12_call_blocking_of_a_task_pauses_the_timeout(slow_loop, run):
    async with serving() as jobs:
        await begin(jobs, lambda task: run(task.call_blocking, jobs.done, ""))
        await answer(jobs.holder, "attempt_call", 1, type="outcome", outcome='{"result":null}')
        assert await seconds_used(jobs) < LONG_S / 2


@pytest.mark.parametrize(
    "call",
    [lambda method: method.call_blocking("b", ""), lambda method: asyncio.run(method.call("b", ""))],
    ids=["blocking", "on_its_own_loop"],
)
async def j12_a_call_from_a_thread_to_another_object_pauses_the_timeout(slow_loop, call):
    async with serving() as jobs:
        await begin(jobs, lambda _: call(jobs.done))
        await answer(jobs.holder, "call", 1, type="outcome", outcome='{"result":null}')
        assert await seconds_used(jobs) < LONG_S / 2


async def j12_the_timeout_pauses_while_the_result_of_a_thread_waits_for_the_loop(pass_long_time):
    async with serving() as jobs:
        thread = await begin(jobs, lambda _: None)

        # The event loop is blocked from before the thread's end until long after it.
        thread.join(PATIENCE_S)
        pass_long_time()
        assert await seconds_used(jobs) < LONG_S / 2
