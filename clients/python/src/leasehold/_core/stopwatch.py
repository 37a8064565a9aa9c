"""Measures the time that a task uses itself, which is what its timeout limits.

A stopwatch runs while its work computes, or waits for something other than Leasehold. It stands still while the work
waits for Leasehold, and while other work keeps it from running. That last delay is called lag. A method that a task has
called has a stopwatch too.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import TypeVar
from weakref import WeakSet

from .clock import now
from .steps import StepHooks, step_through

T = TypeVar("T")

_current: ContextVar[Stopwatch | None] = ContextVar("leasehold.stopwatch", default=None)
_NO_PAUSE = nullcontext()


class Stopwatch(StepHooks):
    """The time of one attempt of a task, or of one run of a method. Any thread may use it."""

    def __init__(self, lag: Callable[[], float], attempt: int | None) -> None:
        """`lag` gives the seconds for which others have delayed the work so far. A method has no `attempt`."""
        self.attempt = attempt
        self._lag = lag
        self._lock = threading.RLock()
        self.is_over = False
        self.has_lost_slots = False
        # The reservations that the work has.
        self.reservations: WeakSet[object] = WeakSet()
        # How many reservations the work is waiting for with the stopwatch paused.
        self.quota_waits = 0

        self._unreported_s = 0.0
        # The time and the lag up to which `_unreported_s` has been counted.
        self._counted = (now(), lag())
        # How many pauses, and how many steps of the work, are under way.
        self._pauses = 0
        self._steps = 0

    def _update(self, *, pauses: int = 0, steps: int = 0) -> None:
        """Counts the time up to now, and then applies the change."""
        with self._lock:
            since, lag_before = self._counted
            time = now()
            lag = self._lag()

            if self._steps:
                self._unreported_s += time - since
            elif not self._pauses:
                self._unreported_s += max(0.0, time - since - max(0.0, lag - lag_before))

            self._counted = (time, lag)
            self._pauses += pauses
            self._steps += steps

    def take_ms(self) -> int:
        """The milliseconds that were counted since the last call."""
        self._update()
        with self._lock:
            ms = int(self._unreported_s * 1000)
            self._unreported_s -= ms / 1000
        return ms

    def replace_lag(self, lag: Callable[[], float]) -> Callable[[], float]:
        """Measures the lag with another function, and returns the old one. This is for work that changes its thread."""
        self._update()
        with self._lock:
            replaced = self._lag
            self._lag = lag
            self._counted = (now(), lag())
        return replaced

    @contextmanager
    def paused(self) -> Iterator[None]:
        self._update(pauses=1)
        try:
            yield
        finally:
            self._update(pauses=-1)

    def begin_step(self) -> None:
        self._update(steps=1)

    def end_step(self) -> None:
        self._update(steps=-1)

    @contextmanager
    def computing(self) -> Iterator[None]:
        self.begin_step()
        try:
            yield
        finally:
            self.end_step()

    async def time(self, work: Awaitable[T]) -> T:
        """Awaits `work`, and counts each of its steps as computing.

        This becomes the current stopwatch for the work, and for the tasks that it starts.
        """
        _current.set(self)
        return await step_through(work, self)


def current_stopwatch() -> Stopwatch | None:
    stopwatch = _current.get()
    return None if stopwatch is None or stopwatch.is_over else stopwatch


def held_back() -> AbstractContextManager[None]:
    """A context manager for a wait for Leasehold. It pauses the current stopwatch, if there is one."""
    return _NO_PAUSE if (stopwatch := current_stopwatch()) is None else stopwatch.paused()
