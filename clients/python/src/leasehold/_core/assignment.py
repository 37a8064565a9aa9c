"""The life of one assignment, which is one shard under one epoch.

An assignment loads its shard, serves calls, and ends in one of three ways:

- A hand-over admits no new calls, waits for the running calls and the spawned tasks, and then lets the service flush
  its state in `on_revoked`. All that must fit into a time limit, the grace.
- A loss cancels the shard's work at once and does not flush, because another process may own the shard already.
- A refusal gives up a shard that could not be loaded.

The shard is released to the holder only when its work has stopped, or the grace is over.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from enum import Enum
from typing import TYPE_CHECKING, Any, Protocol

from .callbacks import call
from .caller import without_caller
from .clock import now
from .errors import Fenced, LeaseOver, Lost, Over, reason_text, whole_number
from .scope import Scope, discard
from .tasks import start_task

if TYPE_CHECKING:
    from .member import Member

log = logging.getLogger("leasehold")

# The least time that on_lost gets before the shard is released, even when the grace is used up.
LOST_NOTICE_S = 0.1
MAX_LOAD = 2**32 - 1


class Service(Protocol):
    """What the membership knows of the service: its callbacks, the handle that they get, and its kinds."""

    @property
    def has_handler(self) -> bool:
        """Whether the service has a handler. Without one, it has nothing to flush."""

    def has(self, name: str) -> bool:
        """Whether the service implements an optional callback."""

    def callback(self, name: str) -> Callable[..., Any]:
        """The service's callback `name`, such as `on_assigned`."""

    def lease_of(self, assignment: Assignment) -> Any:
        """Makes the `Lease` that the service's callbacks get for a new assignment."""

    def drop_cache(self, number: int) -> None:
        """Forgets the cached objects. The holder numbers these requests, and a repeated `number` does nothing."""

    def kinds(self) -> list[str]:
        """The names of the kinds of object that the service has declared so far."""

    def needed_features(self) -> set[str]:
        """What the holder's `hello` must list to serve those kinds."""

    def metrics(self) -> str:
        """The metrics of objects that only this process knows, as OpenMetrics text."""


class Stage(Enum):
    """What a hand-over has to wait for next."""

    LOADING = "the load"
    CALLS = "a call to leave its `async with`"
    TASKS = "a spawned task to end"
    FLUSH = "on_revoked to return"


class Assignment(Scope):
    """Implements `interface.HeldShard`.

    A claim is the message in which this process tells the holder which shards it has. The assignment is listed in every
    claim from its creation until `Member.release`.
    """

    def __init__(self, member: Member, shard: int, epoch: int, prepared: tuple[Any, ...]) -> None:
        """Begins to load the shard. `prepared` is `(state,)` if `on_prepare` has loaded a state, and else empty."""
        super().__init__()
        self.member = member
        self.shard = shard
        self.epoch = epoch
        self.writer = member.writer
        self.lease = member.service.lease_of(self)
        self.state: Any = None

        # How far the assignment has come. `interface.HeldShard` explains `ending`, `ending_since` and `grace_end`.
        self.stage = Stage.LOADING
        self.over: Over | None = None
        self.ending = False
        self.ending_since = math.inf
        self.grace_end = math.inf
        # The seconds that the holder allows beyond `grace_end`.
        self.reserve = member.reserve

        # One item for each call that runs. This is a list because `append` and `pop` are atomic, and `+=` is not.
        self.running: list[None] = []
        self.watchers: set[Callable[[], None]] = set()
        # The calls and costs that were counted under this epoch, for placement by load.
        self.calls = 0

        # The value of `grace_end` for which `_grace_timer` was set.
        self._timed_end = math.inf
        # Whether the load has begun. Until then the service does not know of the shard, and gets no `on_lost`.
        self._begun = False
        # Whether the service was told that the lease has no time left.
        self._seen_over = False
        self._may_spawn = True
        # Whether the handler's `load` has raised an error, which is logged only once.
        self._load_failed = False
        self._spawned: set[asyncio.Task[Any]] = set()
        self._grace_timer: asyncio.TimerHandle | None = None
        self._tasks_timer: asyncio.TimerHandle | None = None
        self._winding_down: asyncio.Task[None] | None = None

        self.start(self._serve([*prepared]), without_caller())

    def __str__(self) -> str:
        return f"shard {self.shard} at epoch {self.epoch}"

    @property
    def admits(self) -> bool:
        return self.stage is not Stage.LOADING and not self.ending

    def alive(self) -> bool:
        if self.member.forked:
            return False

        if not self.member.check_time():
            self.lose(Lost.LEASE_ENDED)
        elif now() >= self.grace_end:
            self.lose(Lost.GRACE_OVER)
        elif self._seen_over:
            self.lose(Lost.LEASE_ENDED)
        return not self.ended

    def must_wait(self) -> bool:
        # Reading the clock may end this assignment.
        return not self.ended and self.member.stall.must_wait() and not self.ended

    async def wait_after_stall(self) -> None:
        await self.member.stall.wait()

    def may_resume(self) -> bool:
        """Whether the assignment may continue after a stall, if the holder has kept the shard."""
        return not self.ending and not self._spawned and not self._seen_over

    def time_left(self) -> float:
        """Seconds until the lease or the grace ends. Any thread may ask."""
        # The deadline is read before `ended`, because the deadline of a later lease is set only after this assignment
        # has ended.
        end = min(self.member.deadline, self.grace_end)
        return 0.0 if self.ended or self._seen_over else max(end - now(), 0.0)

    def note_seen_over(self) -> None:
        """Notes that the service was told that no time is left, so the assignment must not resume after a stall.

        Any thread may call this.
        """
        member = self.member
        if member.stall.holder_answers and not (self.ended or self._seen_over or member.forked):
            self._seen_over = True
            member.loop.call_soon_threadsafe(self.alive)

    def error(self) -> Exception:
        return LeaseOver(self.over or Over(lost=Lost.LEASE_ENDED))

    def awaits_calls(self) -> bool:
        """Whether the lease is valid, and any hand-over still waits for calls. Any thread may ask."""
        return self.stage is Stage.CALLS and self.time_left() > 0

    def count_call(self, cost: int = 1) -> None:
        self.calls += cost
        self.member.called.add(self.shard)

    def begin_work(self) -> None:
        self.running.append(None)

    def end_work(self) -> None:
        """Ends one call or one `begin_work`, and wakes a hand-over that waits for it. Any thread may call this."""
        self.running.pop()
        if self.ending and not self.running and not self.member.forked and not self.member.loop.is_closed():
            self.member.on_loop(self.changes.notify)

    async def _serve(self, prepared: list[Any]) -> None:
        """Takes the assignment through its stages. A loss cancels this task."""
        await self.member.heartbeat.wait()
        await self._load(prepared)
        if not await self.confirm():
            return

        self.stage = Stage.CALLS
        self.member.begin_serving(self)

        # Serve until a hand-over has begun, and its last call has ended.
        await self.changes.until(lambda: self.ending and not self.running)
        self.stage = Stage.TASKS
        await self.changes.until(lambda: all(task.done() for task in self._spawned))
        self.stage = Stage.FLUSH
        self._may_spawn = False

        if self.alive():
            await self._flush()
        if self.alive():
            self._end(Over())

    async def _load(self, prepared: list[Any]) -> None:
        self._begun = True
        service = self.member.service
        try:
            if prepared and service.has("on_promoted"):
                self.state = await call(service.callback("on_promoted"), self.lease, prepared.pop())
            else:
                prepared.clear()
                self.state = await call(service.callback("on_assigned"), self.lease)
        except Fenced as fenced:
            log.warning("%s is refused: %s", self.lease, fenced)
            self.member.raise_floor(self.shard, fenced.recorded)
            self._end(Over(refused=str(fenced)))
        except BaseException as error:  # noqa: BLE001 - a failed callback ends only this assignment
            if self._is_failure(error, "could not be loaded") and self.alive():
                self.member.refusals[self.shard] = (self.epoch, reason_text(error))
                self._end(Over(refused=reason_text(error)))

    async def _flush(self) -> None:
        try:
            if self.member.service.has("on_revoked"):
                await call(self.member.service.callback("on_revoked"), self.lease, self.state)
        except Fenced as fenced:
            self.fenced(fenced.recorded)
        except BaseException as error:  # noqa: BLE001 - a failed callback ends only this assignment
            if self._is_failure(error, "could not be flushed") and self.alive():
                self.lose(Lost.CALLBACK_FAILED)

    def _is_failure(self, error: BaseException, what: str) -> bool:
        """Logs `error` and returns `True`, unless the error only shows that the end of the lease stopped the work.

        An error that ends the process is raised again.
        """
        if isinstance(error, SystemExit | KeyboardInterrupt | GeneratorExit):
            raise error
        if self.ended and isinstance(error, asyncio.CancelledError | LeaseOver):
            return False
        log.error("%s %s", self.lease, what, exc_info=error)
        return True

    def sample_load(self) -> int:
        """The number that the handler's `load` reports for this shard, or 0 if that raises an error."""
        try:
            load = self.member.service.callback("load")(self.state)
            return min(whole_number("load", load), MAX_LOAD)
        except Exception:
            if not self._load_failed:
                log.exception("the handler's load() failed for %s", self.lease)
            self._load_failed = True
            return 0

    def spawn(self, work: Awaitable[object]) -> None:
        if self.alive() and self._may_spawn:
            task = self.start(work, without_caller())
            self._spawned.add(task)
            task.add_done_callback(self._spawned_task_ended)
            return

        discard(work)
        if not self.ended:
            log.warning("a task of %s was spawned late in the hand-over, and does not run", self.lease)

    def _spawned_task_ended(self, task: asyncio.Task[Any]) -> None:
        self._spawned.remove(task)
        error = None if task.cancelled() else task.exception()
        if isinstance(error, Fenced):
            self.fenced(error.recorded)
        elif error is not None and self._is_failure(error, "is given back, because a task failed"):
            self.give_back(f"a task failed: {reason_text(error)}")

    def _cancel_spawned(self) -> None:
        self._may_spawn = False
        for task in self._spawned:
            log.warning(
                "a task of %s outlasted half the grace and is cancelled; let it await lease.ending()", self.lease
            )
            task.cancel()

    def give_back(self, why: object) -> None:
        """Refuses the shard in the next claim, and begins a hand-over."""
        if self.alive() and not self.ending:
            self.member.refusals[self.shard] = (self.epoch, reason_text(why))
            self.revoke(now() + self.member.grace + self.reserve)
            self.begin_hand_over()
            self.member.changed()

    def fenced(self, recorded: int) -> None:
        self.member.raise_floor(self.shard, recorded)
        self.lose(Lost.FENCED)

    def revoke(self, grace_end: float) -> None:
        """Stops admitting calls, and sets or moves the end of the grace. `begin_hand_over` must follow.

        The argument is the holder's limit, which includes the reserve.
        """
        if self.ended:
            return

        self.grace_end = grace_end - self.reserve
        if self.stage is Stage.LOADING:
            self.lose(Lost.MOVED_WHILE_LOADING)
        elif not self.ending:
            self._stop_admitting()

    def use_reserve(self) -> None:
        self.grace_end += self.reserve
        self.reserve = 0.0

    def begin_hand_over(self) -> bool:
        """Wakes the work of a revoked shard, and sets its timers. Returns whether there was anything to do."""
        if self.ended or self.grace_end >= self._timed_end:
            return False

        if self._tasks_timer is None:
            # Spawned tasks are cancelled at half the grace.
            self._tasks_timer = self.member.loop.call_later((self.grace_end - now()) / 2, self._cancel_spawned)
            self.changes.notify()
        self._watch_grace()
        self._tell_watchers()
        return True

    def _watch_grace(self) -> None:
        """Loses the shard if the grace is over. Otherwise sets a timer for its end, which the holder may still move."""
        if self._grace_timer is not None:
            self._grace_timer.cancel()
        if now() >= self.grace_end:
            self.lose(Lost.GRACE_OVER)
        else:
            self._timed_end = self.grace_end
            self._grace_timer = self.member.loop.call_later(self.grace_end - now(), self._watch_grace)

    def _stop_admitting(self) -> None:
        self.member.stop_serving(self.shard)
        self.ending = True
        self.ending_since = min(self.ending_since, now())

    def lose(self, why: Lost) -> None:
        """Ends the assignment without a flush, and cancels whatever runs for it. Only the first cause is reported."""
        if self.ended or self.member.forked:
            return

        if self.ending and self.stage is not Stage.LOADING and self.member.service.has_handler:
            message = "a hand-over ended without its flush; buffered writes may be lost: %s, %s while waiting for %s"
            log.error(message, self.lease, why, self.stage.value)
            self.member.unflushed += 1

        self.member.lost.add(self.shard)
        self._end(Over(lost=why))

    def _end(self, over: Over) -> None:
        if self.ended:
            return

        self.over = over
        self._stop_admitting()
        self.close()
        self.member.changed()
        for timer in (self._grace_timer, self._tasks_timer):
            if timer is not None:
                timer.cancel()

        self._winding_down = start_task(self._wind_down(over), context=without_caller())
        self._tell_watchers()

    def _tell_watchers(self) -> None:
        for watcher in list(self.watchers):
            watcher()

    async def _wind_down(self, over: Over) -> None:
        """Releases the shard once its calls, tasks and callbacks have ended, or the grace is over."""
        if over.lost is not None and self._begun:
            self.start(self._announce(over.lost))

        left = max(min(self.grace_end - now(), self.member.grace), LOST_NOTICE_S)
        if not await self.changes.until(lambda: not self.tasks and not self.running, left):
            log.warning("a call or a callback of %s outlasted the grace; the shard is released anyway", self.lease)
            self.close()

        self.state = None
        self.member.release(self)

    async def _announce(self, why: Lost) -> None:
        try:
            await call(self.member.service.callback("on_lost"), self.lease, why)
        except Exception:
            log.exception("on_lost failed for %s", self.lease)
