"""Tasks that wait for quotas on the testkit, and plain `def` tasks. tests/system/up/test_task_crowds.py has real units."""

import asyncio
import sys
import threading
from contextlib import asynccontextmanager

from leasehold import Kind, TaskFailure
from leasehold._objects.owner import threads
from rooms import opened
from support import PATIENCE_S, until


@asynccontextmanager
async def tasks_of(function):
    """Yields the testkit, a function that starts tasks, and the list of their ends."""
    kind, ends = Kind("job", initial=int), []

    def failed(_, failure: TaskFailure):
        ends.append(failure.error)

    then = kind.method(name="done")(lambda _, result: ends.append("done"))
    work = kind.task(name="work", tries=1, timeout=5, then=then, on_failure=kind.method(failed))(function)

    async def start(count=1):
        async with kind.open("a") as turn:
            for _ in range(count):
                work.start(turn)

    async with opened(kind, exact_time=True) as shop:
        yield shop.test, start, ends


async def j12_the_testkit_pauses_a_timeout_while_the_task_waits_for_a_quota():
    asked = asyncio.Event()

    async def work(_):
        asked.set()
        (await test.shards.quotas.reserve("slot")).release()

    async with tasks_of(work) as (test, start, ends):
        test.define_quota("slot", 1, slots=True)
        async with test.shards.quotas.reserve("slot"):
            await start()
            await asked.wait()
            await test.advance(60, wait_for_tasks=False)
        await test.deliver()
        assert ends == ["done"]


async def j12_in_the_testkit_a_spent_budget_uses_a_try():
    async def work(_):
        (await test.shards.quotas.reserve("budget")).release()

    async with tasks_of(work) as (test, start, ends):
        test.define_quota("budget", 1)
        await start(2)
        await test.deliver()
        assert sorted(ends) == ["QuotaError", "done"]


async def j3_system_exit_in_a_thread_uses_a_try_and_ends_no_process():
    async with tasks_of(lambda _: sys.exit(2)) as (test, start, ends):
        await start()
        await test.deliver()
        assert ends == ["SystemExit"]


async def m15_threads_that_compute_begin_a_few_at_a_time(monkeypatch):
    # On a busy machine they get little CPU time, and may not ask for the GIL at the moment at which its wait is measured.
    monkeypatch.setattr(threads, "BUSY_SHARE", 0)
    monkeypatch.setattr(threads, "_time_gil_wait", lambda: threads.LONG_GIL_WAIT_S)
    begun, may_end = [], threading.Event()

    def work(task):
        begun.append(task)
        while not may_end.is_set() and not task.has_ended:
            pass

    async with tasks_of(work) as (test, start, ends):
        await start(20)
        await until(lambda: begun)
        for _ in range(60):
            await asyncio.sleep(0.01)
        together = len(begun)
        may_end.set()
        await test.deliver()
        assert (together <= 10, ends) == (True, ["done"] * 20)


async def m15_threads_that_keep_computing_delay_the_next_start_only_for_a_bounded_time(monkeypatch):
    monkeypatch.setattr(threads, "BUSY_SHARE", 0)
    monkeypatch.setattr(threads, "MAX_DELAY_S", 0.1)
    monkeypatch.setattr(threads, "_time_gil_wait", lambda: 3600)
    begun, may_end = [], threading.Event()

    def work(task):
        begun.append(task)
        while not may_end.wait(0.01):
            sum(range(1000))

    async with tasks_of(work) as (test, start, ends):
        try:
            await start(4)
            await until(lambda: len(begun) == 4)
        finally:
            may_end.set()
        await test.deliver()
        assert ends == ["done"] * 4


async def m15_a_thread_that_computes_shows_as_a_wait_for_the_gil():
    may_end = threading.Event()

    def compute():
        while not may_end.is_set():
            pass

    threading.Thread(target=compute).start()
    try:
        await until(lambda: threads._time_gil_wait() >= sys.getswitchinterval())
    finally:
        may_end.set()


def m15_a_short_wait_for_the_gil_delays_the_next_thread_only_briefly():
    assert threads._delay_for(2 * sys.getswitchinterval()) < 1


async def m15_threads_that_wait_all_run_together():
    everybody = threading.Barrier(20)
    async with tasks_of(lambda _: everybody.wait(PATIENCE_S)) as (test, start, ends):
        await start(20)
        await test.deliver()
        assert ends == ["done"] * 20


async def m15_threads_that_compute_beyond_their_timeout_hold_up_no_later_task():
    begun, may_end = [], threading.Event()

    def work(task):
        begun.append(task)
        while task in begun[:2] and not may_end.is_set():
            pass

    async with tasks_of(work) as (test, start, ends):
        try:
            await start(2)
            await until(lambda: len(begun) == 2)
            await test.advance(5, wait_for_tasks=False)
            await start()
            await until(lambda: "done" in ends)
        finally:
            may_end.set()
