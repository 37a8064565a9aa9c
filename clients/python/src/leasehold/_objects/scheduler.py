"""Keeps background work from starving callers on the event loop.

Background work is messages, timers, tasks and alarms. Each piece of it is a `Job`, which runs in steps, from one
`await` to the next. Steps may run only for a short time in each iteration of the event loop, which is called a slice.
Each step also adds to a pause in which no background work runs. While callers are active, a step adds as much time as
it took.

The jobs of one method, one task or one kind's alarms wait in one `Lane`. Each slice goes to the lane that has used the
least time.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar

from .._core.caller import Latest
from .._core.clock import now
from .._core.interface import HeartbeatWait
from .._core.steps import StepHooks, step_through
from .._core.stopwatch import held_back
from .late_cancels import Wakeup

T = TypeVar("T")

# How long background work may run in one iteration of the event loop.
SLICE_S = 0.005
# Callers count as active for this long after the last one came. This must be longer than a call takes on a busy
# machine.
ACTIVE_S = 2.0
# The seconds of pause that follow each second of work. There is a pause even without callers, because a commit, or
# the arrival of the first caller, takes several iterations of the event loop.
PAUSE_WITH_CALLERS = 1.0
PAUSE_ALONE = 0.02
MAX_PAUSE_S = 1.0
MIN_WOKEN = 4
# For its first steps, up to this many, a job that has begun is woken before new jobs. Without a limit, a job that keeps
# yielding would starve the new ones.
PREFERRED_STEPS = 32
# A lane that has not been empty for this long has a backlog.
BACKLOG_MS = 1000

# The job that the current asyncio task runs, or that has started that task.
_job: ContextVar[Job | None] = ContextVar("leasehold.job", default=None)


def running_job() -> Job | None:
    """The job that the running code belongs to."""
    job = _job.get()
    return job if job is not None and job.is_running else None


def note_activity() -> Job | None:
    """Returns the `running_job`. If there is none, it notes that a caller is active."""
    if (job := running_job()) is None:
        Latest.caller = now()
    return job


class Waiter(NamedTuple):
    """A job's place in its lane. Jobs that have begun sort first, and then those that have waited longest."""

    # False for a job that is preferred because it has begun.
    is_ordinary: bool
    ticket: int
    tie_break: int
    # When the job fell due, or `None` if it has begun.
    due: int | None
    chosen: Wakeup


@dataclass(slots=True, eq=False)
class Lane:
    """The jobs of one method or task, or of one kind's alarms."""

    # A heap, which may still contain waiters that were woken already.
    waiting: list[Waiter] = field(default_factory=list)
    was_empty_at_ms: int = 0
    jobs_begun: int = 0
    used_s: float = 0.0
    # How many steps its jobs have run since the lane's last slice began.
    steps: int = 0

    def in_order(self, now_ms: int) -> Iterator[Waiter]:
        """Yields the waiters in the order to wake them.

        During a backlog, new jobs alternate between the one that has waited longest and the one that fell due most
        recently. So fresh work need not wait for the whole backlog.
        """
        has_backlog = now_ms - self.was_empty_at_ms >= BACKLOG_MS
        new = sorted((it.due, it) for it in self.waiting if it.due is not None) if has_backlog else []

        # Alternate by the count of jobs that have begun, not of those that were woken. A woken job may find the slice
        # used up, and then does not begin.
        turn = self.jobs_begun
        while self.waiting:
            takes_latest = new and turn % 2 and self.waiting[0].is_ordinary
            waiter = new.pop()[1] if takes_latest else heapq.heappop(self.waiting)
            if not waiter.chosen.done():
                if waiter.due is not None:
                    turn += 1
                yield waiter


class Scheduler:
    """Gives each slice to the waiting lane that has used least time."""

    def __init__(self, unix_ms: Callable[[], int], heartbeat: HeartbeatWait) -> None:
        # The clock of timers. In the testkit it stands still, so a slow machine causes no backlog there.
        self.unix_ms = unix_ms
        self._heartbeat = heartbeat
        self.lanes: defaultdict[object, Lane] = defaultdict(Lane)
        # The lane for urgent jobs. A job is urgent while it has the turn of a key for which a caller waits.
        self.express = Lane()
        self.tickets = itertools.count(1)
        self._waiting: dict[Lane, None] = {}
        self._slice_used_s = 0.0
        self._least_used_s = 0.0
        self._pause_end = 0.0
        self._is_scheduled = False

    def has_room(self, *, is_chosen: bool) -> bool:
        """Whether a step may run now. While jobs wait, only one that was chosen for this slice may run."""
        if self._waiting and not is_chosen:
            return False
        return self._slice_used_s < SLICE_S and self._pause_end - now() < SLICE_S and not self._heartbeat.must_wait()

    def enqueue(self, lane: Lane, ticket: int, due: int | None, *, is_preferred: bool) -> Wakeup:
        """Queues a job in `lane`. The returned future gets the result `True` when the job is offered a slice."""
        chosen = Wakeup()
        if not lane.waiting:
            lane.was_empty_at_ms = self.unix_ms()
        heapq.heappush(lane.waiting, Waiter(not is_preferred, ticket, next(self.tickets), due, chosen))

        # A lane that was idle starts at the used time of the lane that ran last. Otherwise it would win every slice
        # until it had caught up.
        lane.used_s = max(lane.used_s, self._least_used_s)
        self._waiting[lane] = None
        self._schedule()
        return chosen

    def charge(self, lane: Lane, began: float) -> None:
        """Accounts for a step of `lane` that ran from `began` until now."""
        spent = now() - began
        pause = spent * (PAUSE_WITH_CALLERS if began - Latest.caller < ACTIVE_S else PAUSE_ALONE)
        self._pause_end = max(self._pause_end, began) + spent + min(pause, MAX_PAUSE_S)

        self._slice_used_s += spent
        lane.steps += 1
        # Charge the lane only if other jobs were waiting during the step.
        if self._waiting:
            lane.used_s += min(spent, MAX_PAUSE_S)
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._next_slice)

    def _next_slice(self) -> None:
        self._slice_used_s = 0.0
        if self._waiting and (pause := self._pause_end - now()) >= SLICE_S:
            asyncio.get_running_loop().call_later(pause, self._next_slice)
            return
        if self._waiting and self._heartbeat.defers(self._next_slice):
            return

        self._is_scheduled = False
        if self._waiting:
            self._offer_slice(min(self._waiting, key=lambda lane: lane.used_s))
            self._schedule()

    def _offer_slice(self, lane: Lane) -> None:
        """Wakes twice as many jobs as the lane ran steps last time. Waking all each time would take quadratic time."""
        count = max(2 * lane.steps, MIN_WOKEN)
        lane.steps = 0
        self._least_used_s = lane.used_s
        for waiter in itertools.islice(lane.in_order(self.unix_ms()), count):
            waiter.chosen.set_result(True)
        if not lane.waiting:
            del self._waiting[lane]


class Job:
    """One piece of background work. Before each step, `wait` until `may_run` is true. After the step, `charge`."""

    __slots__ = ("_chosen", "_due", "_is_chosen", "_lane", "_own_lane", "_scheduler", "_steps", "_ticket", "is_running")

    def __init__(self, scheduler: Scheduler, lane: object, due: int | None) -> None:
        self._scheduler = scheduler
        self._due = scheduler.unix_ms() if due is None else due
        self._lane = self._own_lane = scheduler.lanes[lane]
        # Whether the job is within `run`.
        self.is_running = False
        # Whether the job was offered the current slice.
        self._is_chosen = False
        self._ticket = 0
        self._steps = 0
        self._chosen: Wakeup | None = None

    def may_run(self) -> bool:
        return self._scheduler.has_room(is_chosen=self._is_chosen)

    async def wait(self, *, holds_result: bool = False) -> Wakeup:
        """Waits for a slice, and may return early. The job keeps its place in the queue until it has run.

        `holds_result` says that the work has a result waiting for it. `late_cancels` explains why that matters.
        """
        self._ticket = self._ticket or next(self._scheduler.tickets)
        is_preferred = self.is_running and self._steps < PREFERRED_STEPS
        due = None if self._steps else self._due
        self._chosen = self._scheduler.enqueue(self._lane, self._ticket, due, is_preferred=is_preferred)
        self._chosen.holds_result = holds_result
        with held_back():
            self._is_chosen = await self._chosen
        return self._chosen

    def wake(self) -> None:
        if self._chosen is not None and not self._chosen.done():
            self._chosen.set_result(False)

    def set_urgent(self, is_urgent: bool) -> None:
        """Moves the job to the express lane while it holds up a caller, and back afterwards."""
        lane = self._scheduler.express if is_urgent else self._own_lane
        if lane is not self._lane:
            self._lane = lane
            self.wake()

    def charge(self, began: float) -> None:
        self._ticket = 0
        self._is_chosen = False
        if self._steps == 0:
            self._lane.jobs_begun += 1
        self._steps += 1
        self._scheduler.charge(self._lane, began)

    async def run(self, work: Awaitable[T]) -> T:
        """Awaits `work`, whose first step may run now.

        Each later step waits for a slice, because any step may be slow.
        """
        self.is_running = True
        _job.set(self)
        try:
            return await step_through(work, _PacedSteps(self))
        finally:
            self.is_running = False


class _PacedSteps(StepHooks):
    """Makes each step of one `Job.run` wait for a slice, and charges the job for it."""

    __slots__ = ("_began", "_job", "_postponing")

    def __init__(self, job: Job) -> None:
        self._job = job
        # When the latest step began, or `None` before the first.
        self._began: float | None = None
        # The wake-up that has postponed a cancellation until the end of this step.
        self._postponing: Wakeup | None = None

    async def wait_for_step(self, thrown: BaseException | None) -> BaseException | None:
        """Waits for a slice, unless this is the first step or the work is being cancelled."""
        if self._began is None or isinstance(thrown, asyncio.CancelledError):
            return thrown

        while not self._job.may_run():
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                break

            try:
                wakeup = await self._job.wait(holds_result=True)
            except asyncio.CancelledError as cancelled:
                return cancelled
            if wakeup.was_cancelled:
                self._postponing = wakeup
                break
        return thrown

    def begin_step(self) -> None:
        self._began = now()

    def end_step(self) -> None:
        assert self._began is not None
        self._job.charge(self._began)

        if self._postponing is not None:
            self._postponing.cancel_again_if_due()
            self._postponing = None
