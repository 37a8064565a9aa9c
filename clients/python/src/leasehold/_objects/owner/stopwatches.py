"""Tells the holder the time that attempts have used, and the methods that they have called. It keeps their timeouts."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context
from typing import Literal

from ..._core.clock import now
from ..._core.stopwatch import Stopwatch
from ..channel import StoreChannel

# How often the event loop's lag is measured, and how late a timer may be on an idle one.
TICK_S, TOLERANCE_S = 0.02, 0.003
# Reports are rarer while thousands run.
REPORT_S, REPORT_PER_STOPWATCH_S = 0.1, 0.0005

Field = Literal["attempt_ms", "run_ms"]


class Stopwatches:
    """Its timer runs only while a stopwatch does."""

    def __init__(self, channel: StoreChannel) -> None:
        self._channel = channel
        self._open: dict[tuple[Field, int], Stopwatch] = {}
        self._lag_s = self._tick_due = self._report_due = 0.0
        self._is_ticking = False

    def of_attempt(self, number: int) -> Stopwatch | None:
        return self._open.get(("attempt_ms", number))

    @contextmanager
    def running(self, field: Field, number: int) -> Iterator[Stopwatch]:
        """The last report leaves before any line that follows the block."""
        if not self._is_ticking:
            self._tick_later()
        stopwatch = self._open[field, number] = Stopwatch(self._lag, number if field == "attempt_ms" else None)
        try:
            yield stopwatch
        finally:
            if not stopwatch.is_over:
                stopwatch.is_over = True
                self._report({(field, number): self._open.pop((field, number))})

    def forget_all(self) -> None:
        """Their numbers are void on the next connection."""
        for stopwatch in self._open.values():
            stopwatch.is_over = True
        self._open.clear()

    def _lag(self) -> float:
        return self._lag_s + max(0.0, now() - self._tick_due - TOLERANCE_S)

    def _tick_later(self) -> None:
        self._is_ticking, self._tick_due = True, now() + TICK_S
        asyncio.get_running_loop().call_later(TICK_S, self._tick, context=Context())

    def _tick(self) -> None:
        self._lag_s, self._is_ticking = self._lag(), False
        if self._open:
            self._tick_later()
            if now() >= self._report_due:
                self._report_due = now() + REPORT_S + REPORT_PER_STOPWATCH_S * len(self._open)
                self._report(self._open)

    def _report(self, stopwatches: dict[tuple[Field, int], Stopwatch]) -> None:
        times: dict[str, list[tuple[int, int]]] = {}
        for (field, number), stopwatch in stopwatches.items():
            if ms := stopwatch.take_ms():
                times.setdefault(field, []).append((number, ms))
        if times and "stopwatches" in self._channel.features:
            self._channel.tell({"type": "time_used", **times})
