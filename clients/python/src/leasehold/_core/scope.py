"""Work that may run only while a lease or a reservation lasts.

Cancelling the work by a timer is not enough: after a pause of the process, the work may wake before the timer does. So
a scope drives each coroutine itself, and reads the clock before every step. A step is the code between two awaits that
suspend the coroutine.
"""

import asyncio
import inspect
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from typing import Any, TypeVar

from .steps import StepHooks, step_through
from .tasks import start_task

T = TypeVar("T")


class Changes:
    """Wakes the tasks that wait for a condition."""

    def __init__(self) -> None:
        self._next = asyncio.Event()

    def notify(self) -> None:
        self._next.set()
        self._next.clear()

    async def until(self, condition: Callable[[], object], timeout: float | None = None) -> bool:
        """Returns whether `condition` came true within `timeout` seconds."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                while not condition():
                    await self._next.wait()
        return bool(condition())


class Scope(StepHooks, ABC):
    """Runs tasks, and cancels them when it ends. The clock is read before each of their steps."""

    def __init__(self) -> None:
        self.ended = False
        self.tasks: set[asyncio.Task[Any]] = set()
        self.changes = Changes()

    @abstractmethod
    def alive(self) -> bool:
        """Whether the scope still lasts. This reads the clock, and ends the scope if its time is over.

        Code that can await should use `confirm`.
        """

    def must_wait(self) -> bool:
        """Reads the clock, and says whether the holder has yet to decide on the scope after a stall."""
        return False

    async def wait_after_stall(self) -> None:
        """Returns once `must_wait` is false."""

    async def confirm(self) -> bool:
        """Like `alive`, but after a stall it first waits for the holder's answer."""
        if self.must_wait():
            await self.wait_after_stall()
        return self.alive()

    @abstractmethod
    def error(self) -> Exception:
        """What `guard` raises once the scope has ended."""

    def close(self) -> None:
        self.ended = True
        for task in self.tasks:
            task.cancel()
        self.changes.notify()

    def start(self, work: Awaitable[T], context: Context | None = None) -> asyncio.Task[T]:
        """Runs `work` in a task that is cancelled when the scope ends."""

        async def run() -> T:
            return await step_through(work, self)

        def forget(task: asyncio.Task[T]) -> None:
            discard(work)
            self.tasks.remove(task)
            self.changes.notify()

        task = start_task(run(), context=context)
        self.tasks.add(task)
        task.add_done_callback(forget)
        return task

    async def guard(self, work: Awaitable[T]) -> T:
        """Awaits `work`. If the scope ends first, the work is cancelled and `error` is raised."""
        try:
            if not await self.confirm():
                raise self.error()
        except BaseException:
            discard(work)
            raise

        caller = asyncio.current_task()
        assert caller is not None
        cancellations = caller.cancelling()
        try:
            result = await self.start(work)
        except asyncio.CancelledError:
            # A cancellation becomes `error` only if the end of the scope has caused it.
            if caller.cancelling() > cancellations or await self.confirm():
                raise
            raise self.error() from None

        if not await self.confirm():
            raise self.error()
        return result

    async def wait_for_step(self, thrown: BaseException | None) -> BaseException | None:
        """Checks that the scope still lasts."""
        # After a stall, wait for the holder's decision. Even a cancellation is held back until then, since the work may
        # catch it and go on.
        while self.must_wait():
            try:
                await self.wait_after_stall()
            except asyncio.CancelledError as cancelled:
                thrown = cancelled

        if not self.ended and not self.alive():
            try:
                await asyncio.sleep(0)  # Receives the cancellation that `alive` has just caused.
            except asyncio.CancelledError as cancelled:
                thrown = cancelled
        return thrown


def discard(work: Awaitable[object]) -> None:
    """Ends work that nobody will await. It does nothing to work that has finished."""
    if inspect.iscoroutine(work):
        work.close()
    elif asyncio.isfuture(work):
        work.cancel()
