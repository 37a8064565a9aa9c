"""Starts the threads of a plain `def` task no faster than the interpreter can run them.

Each thread that computes takes the GIL in turn with the event loop, and nothing can pause it once it has begun. So the
longer the event loop waits for the GIL, the longer the next thread waits to start. That delay is bounded, because the
running threads may never end.
"""

import asyncio
import statistics
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ..._core.callbacks import call
from ..._core.clock import now
from ..._core.scope import Changes
from ..._core.stopwatch import Stopwatch
from ..caller.task import Task

# Up to this many threads of one task always start without delay, so that a long attempt does not hold up all others.
MIN_THREADS = 2
# Threads count as computing if together they use BUSY_SHARE of a core during LOOK_S.
BUSY_SHARE = 0.05
LOOK_S = 0.25
# The CPU time that an attempt is expected to need, until one has ended and was measured.
UNKNOWN_COST_S = 0.05
# The upper limit on an attempt's expected CPU time, even if the last attempt has used more.
MAX_COST_S = 1.0
# The longest time for which computing threads delay the next start.
MAX_DELAY_S = 30.0
# If the event loop waits this long for the GIL, the next start is delayed by the full `MAX_DELAY_S`. About 15 threads
# that compute all the time cause such a wait.
LONG_GIL_WAIT_S = 0.075


class ThreadClock:
    """The CPU time of one thread, which other threads can read.

    On a platform without a clock for each thread, it is the CPU time of the whole process.
    """

    def __init__(self) -> None:
        self._id: int | None = None
        self._began = 0.0
        self._used = 0.0
        self._lag = 0.0
        # The thread's CPU time, the process's CPU time and the clock when `lag` was last read.
        self._last_used = 0.0
        self._last_process_s = 0.0
        self._last_time = 0.0

    def start(self) -> None:
        """Begins to measure the thread that calls this."""
        find = getattr(time, "pthread_getcpuclockid", lambda _: time.CLOCK_PROCESS_CPUTIME_ID)
        clock = find(threading.get_ident())
        self._began = time.clock_gettime(clock)
        self._last_time = now()
        self._id = clock
        self._last_process_s = time.process_time()

    def used(self) -> float:
        if self._id is not None:
            with suppress(OSError):  # The thread has ended, so the last reading stands.
                self._used = time.clock_gettime(self._id) - self._began
        return self._used

    def lag(self) -> float:
        """Estimates how long the thread has waited for the GIL.

        For each interval in which this thread has run at all, the CPU time of the other threads counts as waiting.
        """
        used = self.used()
        time_now = now()
        process_s = time.process_time()

        own = used - self._last_used
        if own:
            elapsed = min(process_s - self._last_process_s, time_now - self._last_time)
            self._lag += max(0.0, elapsed - own)

        self._last_used = used
        self._last_time = time_now
        self._last_process_s = process_s
        return self._lag


class Threads:
    """The threads of one task definition."""

    def __init__(self) -> None:
        self._running: dict[ThreadClock, Task] = {}
        self._queue = asyncio.Lock()
        self._ended = Changes()
        self._cost_s = UNKNOWN_COST_S
        self._last_start = 0.0

    async def run(self, task: Task, function: Callable[[], Any], stopwatch: Stopwatch) -> Any:
        clock = ThreadClock()

        def timed() -> Any:
            clock.start()
            loop_lag = stopwatch.replace_lag(clock.lag)
            try:
                return function()
            finally:
                # The result now waits for the event loop, which may be busy.
                stopwatch.replace_lag(loop_lag)
                self._cost_s = min(clock.used(), MAX_COST_S)

        with stopwatch.paused():
            async with self._queue:
                await self._wait_for_room()

        self._running[clock] = task
        self._last_start = now()
        try:
            return await call(timed)
        finally:
            del self._running[clock]
            self._ended.notify()

    async def _wait_for_room(self) -> None:
        if (count := len(self._running)) < MIN_THREADS:
            return
        # A new thread may first wait for its input, and compute only later. So wait for as long as an attempt is
        # expected to compute, unless one ends sooner.
        await self._ended.until(lambda: len(self._running) < count, self._last_start + self._cost_s - now())
        if _time_gil_wait() < sys.getswitchinterval():
            return

        began = now()
        gil_waits: list[float] = []
        while len(self._running) >= MIN_THREADS and await self._are_computing():
            gil_waits.append(_time_gil_wait())
            if now() - began >= _delay_for(statistics.fmean(gil_waits)):
                return

    async def _are_computing(self) -> bool:
        # A thread that ignores the end of its attempt must not hold up the others for ever.
        before = {clock: clock.used() for clock, task in self._running.items() if not task.has_ended}
        await self._ended.until(lambda: len(self._running) < MIN_THREADS, LOOK_S)
        return sum(clock.used() - used for clock, used in before.items()) > BUSY_SHARE * LOOK_S


def _delay_for(gil_wait_s: float) -> float:
    """The delay grows with the square of the wait, so that threads which compute a little hardly delay each other."""
    return MAX_DELAY_S * min(1.0, gil_wait_s / LONG_GIL_WAIT_S) ** 2


def _time_gil_wait() -> float:
    """Gives up the GIL, and measures how long it takes to get it back.

    Code that computes without the GIL does not show in this measure. That is intended, because it blocks no other
    thread.
    """
    began = now()
    time.sleep(0.0001)
    return now() - began
