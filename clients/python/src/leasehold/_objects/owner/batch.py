"""M5: runs that have one place in the queue of their key. Plain methods share it, and share commits."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from ..._core.clock import now
from ..._core.interface import HeldShard
from ..definitions.definition import Definition, Encoded
from ..errors import ObjectError
from ..scheduler import Job
from .access import ShardLeft
from .block import TurnAccess
from .cache import Cached
from .change import Change
from .method_run import Run

if TYPE_CHECKING:
    from .store import Store

# What ends a shared commit: so many runs, so many characters of their outcomes, or so long on the event loop.
MAX_RUNS, MAX_OUTCOMES, SLICE_S = 256, 4 * 1024 * 1024, 0.01


def not_here() -> ObjectError:
    return ObjectError("NOT_MINE", "the shard is loading, or leaving the executor")


class Uncommitted:
    """Implements `block.Base`: the object after the runs of a commit that is yet to be sent."""

    def __init__(self, cached: Cached) -> None:
        self._cached = cached
        self.data: Encoded | None = cached.data
        self.alarm, self.encoded_here = cached.alarm, cached.encoded_here
        self.logs: Mapping[str, int] = cached.logs
        self.change = Change()
        self._stored: list[Run] = []
        self.size = 0

    def decode(self) -> Any:
        cached = self._cached
        return cached.decode() if self.change.data is None else cached.kind.decode(cached.key, self.data)

    def add(self, run: Run) -> None:
        """Raises `OverflowError`, and takes nothing, if that would be too much for one commit."""
        later, is_stored = run.change, run.must_be_stored()
        if later is not None:
            is_stored |= not later.is_empty(self.alarm)
            self.change.add(later)
            if later.data is not None:
                self.data, self.encoded_here = later.data, True
            self.alarm = later.alarm if later.sets_alarm else self.alarm
            self.logs = later.logs_after(self.logs)
        if is_stored:
            self._stored.append(run)
            self.size += len(run.outcome)

    def finish(self) -> Change:
        self.change.runs = [
            {"run": run.line["run"], "outcome": run.outcome, "elapsed_us": run.elapsed_us()} for run in self._stored
        ]
        return self.change


class Batch(TurnAccess):
    """It takes further runs until its turn begins. Each run gets its answer through `Runs.answer`."""

    def __init__(self, store: Store, assignment: HeldShard, kind: Definition, first: Run) -> None:
        super().__init__(store, assignment, kind, first.line["key"], stays=True)
        # Those that have not begun, by number.
        self._waiting = {first.line["run"]: first}
        self.job = Job(store.scheduler, first.method, first.line.get("due")) if "message" in first.line else None
        self._is_async = first.method._is_async
        self._takes_more = not self._is_async
        # How many of the next runs get a commit of their own.
        self._alone = 0
        self._shared = 0
        self._load: tuple[int, int] | None = None

    def take(self, run: Run) -> bool:
        """A timer starts a batch of its own, so that it can be withdrawn after the commits before it (M10)."""
        takes = (
            self._takes_more and not run.method._is_async and "due" not in run.line and len(self._waiting) < MAX_RUNS
        )
        if takes:
            self._waiting[run.line["run"]] = run
            self._count_sharing()
        return takes

    def refuse(self, number: int, error: ObjectError) -> None:
        """Ends a run, unless it has begun."""
        if run := self._waiting.pop(number, None):
            self._count_sharing()
            self.cached.kind.turns["refused"] += 1
            self.store.runs.answer(run, error)
            if not self._waiting:
                self._takes_more = False
                self.wake()

    def _count_sharing(self) -> None:
        more, self._shared = -self._shared, max(len(self._waiting) - 1, 0)
        self.cached.sharing += more + self._shared
        self.store.waiting_turns += more + self._shared

    def check(self) -> None:
        """M3: a hand-over refuses the waiting runs, except those whose callers hold a shard."""
        assignment = self.assignment
        if not assignment.alive() or assignment.ending:
            admits = assignment.awaits_calls() and not self.cached.shard.turns_are_over()
            for number in [number for number, run in self._waiting.items() if not (admits and "holds" in run.line)]:
                self.refuse(number, not_here())
        if not self._waiting:
            raise ShardLeft

    async def load(self) -> None:
        began = time.time_ns()
        await super().load()
        self._load = (began, time.time_ns())

    async def serve(self) -> None:
        """It has joined the queue."""
        failure = not_here()
        try:
            while self._waiting:
                await self.take_turn_to_run()
                self._takes_more = False
                await self._next_commit()
                # The next commit is a new turn, which goes to the end of the list.
                self.store.long_turns.running.pop(self, None)
                if self._waiting:
                    self.pass_turn()
        except ShardLeft:
            pass
        except ObjectError as error:
            failure = error
        finally:
            for number in list(self._waiting):
                self.refuse(number, failure)
            self._takes_more = False
            self.close()

    async def _next_commit(self) -> None:
        """Runs what can share a commit. Nothing that depends on it leaves before it is durable."""
        begun: list[Run] = []
        self.assignment.begin_work()
        try:
            change = await self._run_methods(begun)
            if change.runs:
                await self._commit_for(begun, change)
            else:
                self.cached.alarm_sets += change.sets_alarm
        except ObjectError as error:
            if len(begun) > 1 and error.code not in ("OUTCOME_UNKNOWN", "TURN_CANCELLED"):
                again = {run.line["run"]: run for run in begun if not run.is_successor}
                self._alone, self._waiting = len(again), again | self._waiting
                for run in begun:
                    run.forget_attempt()
                self._count_sharing()
            else:
                self._answer(begun, error)
        except BaseException:
            self._answer(begun, ObjectError("OUTCOME_UNKNOWN", f"{self.cached}: the process is ending"))
            raise
        else:
            self._answer(begun, None)
        finally:
            self.assignment.end_work()

    async def _commit_for(self, begun: list[Run], change: Change) -> None:
        began = time.time_ns()
        try:
            await self.commit(change, keeps_turn=True)
        finally:
            for run in begun:
                if run.trace is not None:
                    run.trace.step("commit", began)

    async def _run_methods(self, begun: list[Run]) -> Change:
        base = Uncommitted(self.cached)
        self.method = next(iter(self._waiting.values())).line["method"]
        self.begin_block()
        try:
            if self._is_async:
                begun.append(self._waiting.popitem()[1])
                attempt = begun[0].attempt_async(self, self._load)
                if "timed" in begun[0].line:
                    with self.store.stopwatches.running("run_ms", begun[0].line["run"]) as stopwatch:
                        await stopwatch.time(attempt)
                else:
                    await (attempt if self.job is None else self.job.run(attempt))
                base.add(begun[0])
            else:
                self._run_plain(base, begun)
        except asyncio.CancelledError as cancelled:
            await self.end_block(cancelled)
            raise
        await self.end_block(None)
        return base.finish()

    def _run_plain(self, base: Uncommitted, begun: list[Run]) -> None:
        most, began = 1 if self._alone else MAX_RUNS, now()
        self._alone = max(self._alone - 1, 0)

        def has_room() -> bool:
            return len(begun) < most and not base.change.deletes and base.size <= MAX_OUTCOMES and now() <= began + SLICE_S

        for number, run in list(self._waiting.items()):
            if not self._add_if_it_fits(run, base):
                break
            begun.append(self._waiting.pop(number))
            if "successors" in run.line and not run.has_failed:
                successors = run.successors(self.cached.kind)
                while has_room() and (successor := next(successors, None)) and self._add_if_it_fits(successor, base):
                    begun.append(successor)
            if not has_room():
                break
        if self.job is not None:
            self.job.charge(began)
        self._count_sharing()

    def _add_if_it_fits(self, run: Run, base: Uncommitted) -> bool:
        if "timed" in run.line:
            with self.store.stopwatches.running("run_ms", run.line["run"]) as stopwatch, stopwatch.computing():
                run.attempt(self, base, self._load)
        else:
            run.attempt(self, base, self._load)
        if not (run.is_successor and run.has_failed):
            with suppress(OverflowError):
                base.add(run)
                return True
        run.forget_attempt()
        return False

    def _answer(self, begun: list[Run], failure: ObjectError | None) -> None:
        self.assignment.count_call(len(begun))
        for run in begun:
            change = None if failure else run.change
            outcome = "failed" if change is None else "unchanged" if change.is_empty(None) else "committed"
            self.cached.kind.turns[outcome] += 1
            self.store.runs.answer(run, failure or run.failure)
