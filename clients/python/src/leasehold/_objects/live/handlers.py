"""Calls the service's handlers, which run on the event loop whether they are `async` or not."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from ..._core.scope import discard
from ..._core.watch.work import Work, watch_steps

if TYPE_CHECKING:
    from .connection import Connection

HANDLER_S = 30.0


class HandlerRun:
    """One call of a handler, with its time limit."""

    __slots__ = ("_limit", "_pauses", "connection", "step")

    def __init__(self, step: str, connection: Connection[Any] | None = None) -> None:
        self.step = step
        self.connection = connection
        self._limit: asyncio.Timeout | None = None
        self._pauses = 0

    async def call(self, work: Work, handler: Callable[..., object], *arguments: object) -> None:
        """Raises `TimeoutError` if the handler waits for too long. A plain handler runs without any wait."""
        running.set(self)
        with work.marked():
            result = call_handler(handler, *arguments)
            if result is not None and inspect.isawaitable(result):
                await self._wait_for(watch_steps(result, work))

    async def _wait_for(self, result: Awaitable[object]) -> None:
        task = asyncio.current_task()
        assert task is not None
        try:
            async with asyncio.timeout(HANDLER_S) as self._limit:
                await result
        except asyncio.CancelledError as error:
            if task.cancelling():
                raise
            raise RuntimeError("the handler awaited something that was cancelled") from error
        except GeneratorExit as error:
            # The garbage collector closes an abandoned task from outside.
            if asyncio.current_task(task.get_loop()) is not task:
                raise
            raise RuntimeError("the handler raised GeneratorExit") from error
        finally:
            self._limit = None

    @contextmanager
    def without_limit(self) -> Iterator[None]:
        """Lifts the time limit. Afterwards the handler has its whole time again."""
        self._pauses += 1
        self._restart_limit()
        try:
            yield
        finally:
            self._pauses -= 1
            self._restart_limit()

    def _restart_limit(self) -> None:
        if self._limit is not None and not self._limit.expired():
            self._limit.reschedule(None if self._pauses else asyncio.get_running_loop().time() + HANDLER_S)


# The handler that has last begun in this task, or that has started this task or callback.
running: ContextVar[HandlerRun | None] = ContextVar("leasehold.live_handler", default=None)


def run_plain_handler(work: Work, handler: Callable[..., object], argument: object) -> None:
    """Calls a handler that must not wait. A decorator may hide an `async def`, so the result is checked."""
    with work.marked():
        result = call_handler(handler, argument)
    if inspect.isawaitable(result):
        discard(result)
        raise TypeError("save and event must not be `async`, but this one returned an awaitable")


def call_handler(handler: Callable[..., object], *arguments: object) -> object:
    """Nothing can interrupt code that does not wait, so an error that looks like an interruption is its own."""
    try:
        return handler(*arguments)
    except (asyncio.CancelledError, GeneratorExit) as error:
        raise RuntimeError(f"the handler raised {type(error).__name__}") from error
