"""Reports how much time each attempt of a task has used, and each method that an attempt has called.

The holder enforces the timeouts of tasks by these reports. A stopwatch leaves out the time in which other work blocks
the event loop. That lag is measured here, by how late a regular timer fires.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context
from typing import Literal

from ..._core.clock import now
from ..._core.stopwatch import Stopwatch
from ..channel import StoreChannel

# How often the lag is measured.
TICK_S = 0.02
# How late a timer may be without counting as lag.
TOLERANCE_S = 0.003
# The time between reports. Each running stopwatch adds `REPORT_PER_STOPWATCH_S` to it, so that reports are rarer while
# thousands run.
REPORT_S = 0.1
REPORT_PER_STOPWATCH_S = 0.0005

Field = Literal["attempt_ms", "run_ms"]


class Stopwatches:
    """The running stopwatches. The timer runs only while there are any."""

    def __init__(self, channel: StoreChannel) -> None:
        self._channel = channel
        self._open: dict[tuple[Field, int], Stopwatch] = {}
        self._lag_s = 0.0
        self._tick_due = 0.0
        self._report_due = 0.0
        self._is_ticking = False

    def of_attempt(self, number: int) -> Stopwatch | None:
        return self._open.get(("attempt_ms", number))

    @contextmanager
    def running(self, field: Field, number: int) -> Iterator[Stopwatch]:
        """Runs a stopwatch during the `with` block. Its last report is sent before any line that follows the block."""
        if not self._is_ticking:
            self._tick_later()
        stopwatch = self._open[field, number] = Stopwatch(self._lag, number if field == "attempt_ms" else None)
        try:
            yield stopwatch
        finally:
            if not stopwatch.is_over:
                stopwatch.is_over = True
                del self._open[field, number]
                self._report({(field, number): stopwatch})

    def forget_all(self) -> None:
        """Stops all stopwatches without a report, because their numbers mean nothing on the next connection."""
        for stopwatch in self._open.values():
            stopwatch.is_over = True
        self._open.clear()

    def _lag(self) -> float:
        return self._lag_s + max(0.0, now() - self._tick_due - TOLERANCE_S)

    def _tick_later(self) -> None:
        self._is_ticking = True
        self._tick_due = now() + TICK_S
        asyncio.get_running_loop().call_later(TICK_S, self._tick, context=Context())

    def _tick(self) -> None:
        self._lag_s = self._lag()
        self._is_ticking = False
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
        if times:
            self._channel.tell({"type": "time_used", **times})
