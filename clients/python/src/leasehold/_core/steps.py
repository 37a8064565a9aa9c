"""Awaits a coroutine step by step, so that other code can run before and after each step.

A step is the code between two awaits that suspend the coroutine. A scope checks its lease before each step, a stopwatch
times each step, and a background job waits for its share of the event loop.
"""

import types
from collections.abc import Awaitable, Generator
from typing import Any, TypeVar

T = TypeVar("T")


class StepHooks:
    """What `step_through` calls around each step. By default, the hooks do nothing."""

    __slots__ = ()

    async def wait_for_step(self, thrown: BaseException | None) -> BaseException | None:
        """Returns when the next step may run. The result is the exception to raise in the work, if any.

        `thrown` is the exception that has ended the work's own wait, if any. A cancellation that comes during this
        call must be returned in its place, so that the work receives it.
        """
        return thrown

    def begin_step(self) -> None:
        """Is called directly before each step."""

    def end_step(self) -> None:
        """Is called directly after each step, also if the work has returned or raised."""


@types.coroutine
def step_through(work: Awaitable[T], hooks: StepHooks) -> Generator[Any, None, T]:
    """Awaits `work`, and calls `hooks` around each of its steps."""
    steps = work.__await__()
    thrown: BaseException | None = None
    try:
        while True:
            thrown = yield from hooks.wait_for_step(thrown).__await__()

            hooks.begin_step()
            try:
                awaited = steps.send(None) if thrown is None else steps.throw(thrown)
            except StopIteration as stop:
                result: T = stop.value
                return result
            finally:
                hooks.end_step()

            try:
                thrown = None
                yield awaited
            except GeneratorExit:
                raise
            except BaseException as error:  # noqa: BLE001 - thrown into the work
                thrown = error
    except GeneratorExit:
        # The work is closed without the hooks, because the event loop may be gone.
        steps.close()
        raise
