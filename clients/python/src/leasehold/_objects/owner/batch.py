"""Runs the methods that wait for one key, with as few commits as possible.

A run is one call or message for a method. A plain method is one that is not `async`. Waiting runs of plain methods form
a batch, which has one place in the key's queue. They run one after another, each on the state that the one before has
left, and share a commit. No run is answered before that commit is durable. If a shared commit is refused, its runs are
repeated one by one.

An `async def` method always has a batch and a commit of its own.
"""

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

# A shared commit takes no further run after this many runs, this many characters of outcomes, or this much time.
MAX_RUNS = 256
MAX_OUTCOMES = 4 * 1024 * 1024
SLICE_S = 0.01


def not_here() -> ObjectError:
    return ObjectError("NOT_MINE", "the shard is loading, or leaving the executor")


def withdrawn() -> ObjectError:
    return ObjectError("WITHDRAWN", "the call waited for its turn until its deadline, or its timer was cancelled")


class Uncommitted:
    """Implements `block.Base`: the object after the runs of a commit that is yet to be sent."""

    def __init__(self, cached: Cached) -> None:
        self._cached = cached
        self.data: Encoded | None = cached.data
        self.alarm = cached.alarm
        self.encoded_here = cached.encoded_here
        self.logs: Mapping[str, int] = cached.logs
        self.change = Change()
        # The runs whose outcomes the commit stores.
        self.stored: list[Run] = []
        # The characters of those outcomes.
        self.size = 0

    def decode(self) -> Any:
        cached = self._cached
        return cached.decode() if self.change.data is None else cached.kind.decode(cached.key, self.data)

    def add(self, run: Run) -> None:
        """Adds what `run` has done. Raises `OverflowError`, and adds nothing, if that is too much for one commit."""
        later = run.change
        is_stored = run.must_be_stored()
        if later is not None:
            # The outcome of a run that publishes is stored, so that a retry of its call does not publish again.
            is_stored |= not later.is_empty(self.alarm) or bool(later.events)
            self.change.add(later)
            if later.data is not None:
                self.data = later.data
                self.encoded_here = True
            if later.sets_alarm:
                self.alarm = later.alarm
            self.logs = later.logs_after(self.logs)

        if is_stored:
            self.stored.append(run)
            self.size += len(run.outcome)


class Batch(TurnAccess):
    """Runs that share one place in the key's queue.

    More runs can join until the batch's turn begins. The answer to each run is sent through `RunIntake`.
    """

    def __init__(self, store: Store, assignment: HeldShard, kind: Definition, first: Run) -> None:
        super().__init__(store, assignment, kind, first.line["key"], stays=True)
        # The runs that have not begun, by number.
        self._waiting = {first.line["run"]: first}
        self.job = Job(store.scheduler, first.method, first.line.get("due")) if "message" in first.line else None
        self._is_async = first.method._is_async
        self._takes_more = not self._is_async
        # How many of the next runs must each get a commit of their own, because their shared commit was refused.
        self._alone = 0
        # How many waiting runs this batch has added to `Cached.sharing`.
        self._shared = 0
        # When the object's load began and ended, for traces.
        self._load: tuple[int, int] | None = None

    def take(self, run: Run) -> bool:
        """Adds `run` to this batch if it can share it, and returns whether it did.

        A timer starts a batch of its own, because a commit before it may cancel the timer, which must then not run.
        """
        if not self._takes_more or run.method._is_async or "due" in run.line or len(self._waiting) >= MAX_RUNS:
            return False
        self._waiting[run.line["run"]] = run
        self._count_sharing()
        return True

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
        """Updates the counts of waiting turns. The queue counts the first run, and the others are added here."""
        shared = max(len(self._waiting) - 1, 0)
        added = shared - self._shared
        self._shared = shared
        self.cached.sharing += added
        self.store.waiting_turns += added

    def check(self) -> None:
        """Refuses the waiting runs if the shard is leaving. Raises `ShardLeft` if no run remains.

        A run with `holds` may keep waiting for the first half of the grace. Its caller has entered a shard, so a
        hand-over may be waiting for that caller to finish.
        """
        assignment = self.assignment
        if not assignment.alive() or assignment.ending:
            admits = assignment.awaits_calls() and not self.cached.shard.turns_are_over()
            for number, run in list(self._waiting.items()):
                if not (admits and "holds" in run.line):
                    self.refuse(number, not_here())
        if not self._waiting:
            raise ShardLeft

    async def load(self) -> None:
        began = time.time_ns()
        await super().load()
        self._load = (began, time.time_ns())

    async def serve(self) -> None:
        """Runs and answers all runs of the batch, which must have joined the queue."""
        failure: ObjectError | None = None
        try:
            while self._waiting:
                await self.take_turn_to_run()
                self._takes_more = False
                await self._next_commit()
                # Each commit counts as a turn of its own in the report of long turns.
                self.store.long_turns.running.pop(self, None)
                if self._waiting:
                    self.pass_turn()
        except ShardLeft:
            pass
        except ObjectError as error:
            failure = error
        finally:
            for number in list(self._waiting):
                self.refuse(number, failure or not_here())
            self._takes_more = False
            self.close()

    async def _next_commit(self) -> None:
        """Runs the methods that can share one commit, and answers them once it is durable."""
        begun: list[Run] = []
        self.assignment.begin_work()
        try:
            base = await self._run_methods(begun)
            if base.stored:
                await self._commit_for(begun, base)
            else:
                if base.change.sets_alarm:
                    self.cached.alarm_sets += 1
                self.announce(base.change)
        except ObjectError as error:
            if len(begun) > 1 and error.code not in ("OUTCOME_UNKNOWN", "TURN_CANCELLED"):
                self._repeat_one_by_one(begun)
            else:
                self._answer(begun, error)
        except BaseException:
            self._answer(begun, ObjectError("OUTCOME_UNKNOWN", f"{self.cached}: the process is ending"))
            raise
        else:
            self._answer(begun, None)
        finally:
            self.assignment.end_work()

    def _repeat_one_by_one(self, begun: list[Run]) -> None:
        """Queues the runs of a refused commit again, each for a commit of its own. One bad run then fails alone."""
        again = {run.line["run"]: run for run in begun if not run.is_successor}
        self._alone = len(again)
        self._waiting = again | self._waiting
        for run in begun:
            run.forget_attempt()
        self._count_sharing()

    async def _commit_for(self, begun: list[Run], base: Uncommitted) -> None:
        base.change.runs = [run.add_to_commit() for run in base.stored]
        began = time.time_ns()
        try:
            await self.commit(base.change, keeps_turn=True)
        finally:
            for run in begun:
                if run.trace is not None:
                    run.trace.step("commit", began)

        for run in base.stored:
            run.is_committed = True

    async def _run_methods(self, begun: list[Run]) -> Uncommitted:
        """Runs the methods of one commit, adds their runs to `begun`, and returns what they have changed."""
        base = Uncommitted(self.cached)
        first = next(iter(self._waiting.values()))
        self.method = first.line["method"]

        self.begin_block()
        try:
            if self._is_async:
                await self._run_async(base, begun)
            else:
                self._run_plain(base, begun)
        except asyncio.CancelledError as cancelled:
            await self.end_block(cancelled)
            raise
        await self.end_block(None)
        return base

    async def _run_async(self, base: Uncommitted, begun: list[Run]) -> None:
        [(number, run)] = self._waiting.items()
        if not run.may_begin:
            self.refuse(number, withdrawn())
            return
        begun.append(self._waiting.pop(number))

        attempt = run.attempt_async(self, self._load)
        if "timed" in run.line:
            with self.store.stopwatches.running("run_ms", run.line["run"]) as stopwatch:
                await stopwatch.time(attempt)
        elif self.job is not None:
            await self.job.run(attempt)
        else:
            await attempt
        base.add(run)

    def _run_plain(self, base: Uncommitted, begun: list[Run]) -> None:
        most = 1 if self._alone else MAX_RUNS
        began = now()
        self._alone = max(self._alone - 1, 0)

        def has_room() -> bool:
            if base.change.deletes or base.change.erases:
                return False
            return len(begun) < most and base.size <= MAX_OUTCOMES and now() <= began + SLICE_S

        for number, run in list(self._waiting.items()):
            if not run.may_begin:
                self.refuse(number, withdrawn())
                continue
            if not self._add_if_it_fits(run, base):
                break
            begun.append(self._waiting.pop(number))
            if "successors" in run.line and not run.has_failed:
                successors = run.successors(self.cached.kind)
                while has_room():
                    successor = next(successors, None)
                    if successor is None or not self._add_if_it_fits(successor, base):
                        break
                    begun.append(successor)
            if not has_room():
                break

        if self.job is not None:
            self.job.charge(began)
        self._count_sharing()

    def _add_if_it_fits(self, run: Run, base: Uncommitted) -> bool:
        """Runs a plain method on `base`, and returns whether it could be added to the commit."""
        if "timed" in run.line:
            with self.store.stopwatches.running("run_ms", run.line["run"]) as stopwatch, stopwatch.computing():
                run.attempt(self, base, self._load)
        else:
            run.attempt(self, base, self._load)

        # A successor is a later message that the holder has attached to another message's line. If it fails, leave it
        # out of this commit. The holder delivers it again separately.
        is_failed_successor = run.is_successor and run.has_failed
        # A commit that creates and deletes the object would record no deletion, and older messages would create it again.
        undoes_creation = run.change is not None and run.change.deletes and self.cached.data is None
        if not is_failed_successor and not undoes_creation:
            with suppress(OverflowError):
                base.add(run)
                return True
        run.forget_attempt()
        return False

    def _answer(self, begun: list[Run], failure: ObjectError | None) -> None:
        self.assignment.count_call(len(begun))
        for run in begun:
            change = None if failure else run.change
            if change is None:
                outcome = "failed"
            elif change.is_empty(None) and not change.events:
                outcome = "unchanged"
            else:
                outcome = "committed"
            self.cached.kind.turns[outcome] += 1
            self.store.runs.answer(run, failure or run.failure)
