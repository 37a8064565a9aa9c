"""M15: messages, timers, tasks and alarms share the time that callers and the heartbeat leave on the event loop."""

from __future__ import annotations

import asyncio
import heapq
import itertools
import types
from collections import defaultdict
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeVar

from .._core.caller import Latest
from .._core.clock import now
from .._core.stopwatch import held_back
from .late_cancels import Wakeup, cancel_again

T = TypeVar("T")

# How long background work may run in one iteration of the event loop.
SLICE_S = 0.005
# Callers count as active for so long after the last one came. It must outlast a call on a busy machine.
ACTIVE_S = 2.0
# The pause that follows each second of work. Even without callers, a heartbeat needs several iterations.
PAUSE_WITH_CALLERS, PAUSE_ALONE, MAX_PAUSE_S = 1.0, 0.02, 1.0
MIN_WOKEN = 4
# So many steps of a job go before new jobs. Without a limit, one that keeps yielding would shut those out.
PREFERRED_STEPS = 32
# A lane in which jobs have been waiting for so long has a backlog.
BACKLOG_MS = 1000

# The background work that this task does, or that has started it.
_job: ContextVar[Job | None] = ContextVar("leasehold.job", default=None)


def note_activity() -> Job | None:
    """Returns the job that the running code belongs to. Without one, it counts as an active caller."""
    if (job := _job.get()) is not None and job.is_running:
        return job
    Latest.caller = now()
    return None


class Waiter(NamedTuple):
    """Jobs that have begun sort first, and then the oldest."""

    is_ordinary: bool
    ticket: int
    tie_break: int
    # When it fell due, if it has not begun.
    due: int | None
    chosen: Wakeup


@dataclass(slots=True, eq=False)
class Lane:
    """The jobs of one method or task, or of one kind's alarms."""

    # A heap, which may still have some that were woken.
    waiting: list[Waiter] = field(default_factory=list)
    was_empty_at_ms: int = 0
    jobs_begun: int = 0
    used_s: float = 0.0
    # How many steps it has run since its last slice began.
    steps: int = 0

    def in_order(self, now_ms: int) -> Iterator[Waiter]:
        """Yields whom to wake. During a backlog, every other new job is the one that fell due last."""
        has_backlog = now_ms - self.was_empty_at_ms >= BACKLOG_MS
        new = sorted((it.due, it) for it in self.waiting if it.due is not None) if has_backlog else []
        # A woken job may find no room, so only those that began count from slice to slice.
        turn = self.jobs_begun
        while self.waiting:
            takes_latest = new and turn % 2 and self.waiting[0].is_ordinary
            waiter = new.pop()[1] if takes_latest else heapq.heappop(self.waiting)
            if not waiter.chosen.done():
                turn += waiter.due is not None
                yield waiter


class Scheduler:
    """Gives each slice to the waiting lane that has used least time."""

    def __init__(self, unix_ms: Callable[[], int]) -> None:
        # The clock of timers. In the testkit it stands still, so a slow machine causes no backlog there.
        self.unix_ms = unix_ms
        self.lanes: defaultdict[object, Lane] = defaultdict(Lane)
        # For the jobs that hold a key for which a caller waits.
        self.express = Lane()
        self.tickets = itertools.count(1)
        self._waiting: dict[Lane, None] = {}
        self._slice_used_s = self._least_used_s = self._pause_end = 0.0
        self._is_scheduled = False

    def has_room(self, *, is_chosen: bool) -> bool:
        return (is_chosen or not self._waiting) and self._slice_used_s < SLICE_S and self._pause_end - now() < SLICE_S

    def enqueue(self, lane: Lane, ticket: int, due: int | None, *, is_preferred: bool) -> Wakeup:
        """The future becomes true when a slice is offered."""
        chosen = Wakeup()
        if not lane.waiting:
            lane.was_empty_at_ms = self.unix_ms()
        heapq.heappush(lane.waiting, Waiter(not is_preferred, ticket, next(self.tickets), due, chosen))
        # A lane saves up no time while it is idle.
        self._waiting[lane], lane.used_s = None, max(lane.used_s, self._least_used_s)
        self._schedule()
        return chosen

    def charge(self, lane: Lane, began: float) -> None:
        spent = now() - began
        pause = spent * (PAUSE_WITH_CALLERS if began - Latest.caller < ACTIVE_S else PAUSE_ALONE)
        self._pause_end = max(self._pause_end, began) + spent + min(pause, MAX_PAUSE_S)
        self._slice_used_s += spent
        lane.steps += 1
        # Time that nobody else wanted is not held against a lane.
        lane.used_s += min(spent, MAX_PAUSE_S) if self._waiting else 0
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
        self._is_scheduled = False
        if self._waiting:
            self._offer_slice(min(self._waiting, key=lambda lane: lane.used_s))
            self._schedule()

    def _offer_slice(self, lane: Lane) -> None:
        """Wakes about as many as fit. To wake all of them each time would take quadratic time."""
        count, lane.steps, self._least_used_s = max(2 * lane.steps, MIN_WOKEN), 0, lane.used_s
        for waiter in itertools.islice(lane.in_order(self.unix_ms()), count):
            waiter.chosen.set_result(True)
        if not lane.waiting:
            del self._waiting[lane]


class Job:
    """The background work of one task. Each step is `may_run`, with a `wait` after each refusal, and then `charge`."""

    __slots__ = ("_chosen", "_due", "_is_chosen", "_lane", "_own_lane", "_scheduler", "_steps", "_ticket", "is_running")

    def __init__(self, scheduler: Scheduler, lane: object, due: int | None) -> None:
        self._scheduler = scheduler
        self._due = scheduler.unix_ms() if due is None else due
        self._lane = self._own_lane = scheduler.lanes[lane]
        # Whether it is within `run`, and whether a slice was offered to it.
        self.is_running = self._is_chosen = False
        self._ticket = self._steps = 0
        self._chosen: Wakeup | None = None

    def may_run(self) -> bool:
        return self._scheduler.has_room(is_chosen=self._is_chosen)

    async def wait(self, *, holds_result: bool = False) -> Wakeup:
        """It may return early. The job keeps its place until it has run."""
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
        """Says whether it holds up a caller."""
        lane = self._scheduler.express if is_urgent else self._own_lane
        if lane is not self._lane:
            self._lane = lane
            self.wake()

    def charge(self, began: float) -> None:
        self._ticket, self._is_chosen = 0, False
        self._lane.jobs_begun += self._steps == 0
        self._steps += 1
        self._scheduler.charge(self._lane, began)

    @types.coroutine
    def run(self, work: Awaitable[T]) -> Generator[Any, None, T]:
        """Awaits `work`, whose first step may run now. Each later one waits for a slice, since any of them may block."""
        steps = work.__await__()
        thrown: BaseException | None = None
        cancelled: Wakeup | None = None
        self.is_running = True
        _job.set(self)
        try:
            while True:
                began = now()
                try:
                    awaited = steps.send(None) if thrown is None else steps.throw(thrown)
                except StopIteration as stop:
                    if cancelled and (owed := cancelled.owed_cancellation()):
                        raise owed from None
                    result: T = stop.value
                    return result
                finally:
                    if not isinstance(thrown, GeneratorExit):  # The event loop may be gone.
                        self.charge(began)
                if cancelled and (owed := cancelled.owed_cancellation()):
                    cancel_again(owed)
                thrown, cancelled = yield from self._between_steps(awaited)
        finally:
            self.is_running = False

    def _between_steps(self, awaited: object) -> Generator[Any, None, tuple[BaseException | None, Wakeup | None]]:
        """Returns what must be raised in the work, and a cancellation that must follow it.

        Work that is being cancelled waits for no slice.
        """
        failure = None
        try:
            try:
                yield awaited
            except Exception as error:  # noqa: BLE001 - thrown into the work
                failure = error
            while not self.may_run() and not ((task := asyncio.current_task()) and task.cancelling()):
                if (wakeup := (yield from self.wait(holds_result=True).__await__())).was_cancelled:
                    return failure, wakeup
        except BaseException as error:  # noqa: BLE001 - thrown into the work
            return error, None
        return failure, None
