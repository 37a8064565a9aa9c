"""The turns of an instance: its load, its saves, and its reloads after other turns.

A save has usually taken the model's pending changes, so it is never run again. Only its commit is repeated.

A save must not overwrite what another turn has stored. A model with `reload` reads that first. For any other model,
`Parts` compares what it reads and writes with what other turns have changed.

A save that writes back an equal state does not show that it writes the state. So another turn's change of the state is
followed by a probe: a save for which the model has reported no change.

A document also has commits that run no code of the model's. Its `Writer` says which, and what they write.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING, Any

from ..._core.callbacks import is_failure
from ..._core.clock import now
from ..._core.errors import LeaseholdError
from ..._core.scope import Changes
from ..errors import MethodError, NotFound, ObjectError, OutcomeUnknown
from ..owner.access import Access
from ..owner.block import Block, TurnAccess
from ..owner.change import Change
from ..owner.entries import Log
from ..owner.evidence import text_of
from ..owner.turn import Turn, begin_turn, change_of, writes_besides_state
from ..updates.format import UPDATES_LOG
from ..updates.writer import Writer
from .closing import DELETED, HELD, MOVED, STALE, UNSAVABLE, close_for, has_shard_left, is_refusal
from .document import Document
from .handlers import HandlerRun, run_plain_handler
from .parts import Parts
from .pump import Pump

if TYPE_CHECKING:
    from .instance import Instance

# After a failure with one of these codes nothing is stored, and the same request may succeed later.
TEMPORARY = ("STORE_UNAVAILABLE", "TABLE_UNAVAILABLE", "OVERLOADED")
RETRY_PAUSE_S = 0.2
# A message that has arrived needs this many iterations of the event loop to reach its handler. A save waits for those,
# so that edits which arrive together share it.
ITERATIONS_TO_HANDLER = 3
UPDATES_PART = ("log", UPDATES_LOG)


class Saver:
    """Implements `cache.Observer`. `run` is cancelled when the instance ends."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._definition = instance.definition
        self._kind = instance.definition.kind
        self._gate = instance.gate
        self.changes = Changes()
        self._changed_at = 0.0
        # The access of the save that is being committed, and whether that has succeeded.
        self._committing: Access | None = None
        self._is_stored = False

        # The sockets whose messages have made the changes of the next save, and of the one under way.
        self.authors: set[Pump] = set()
        self._saving_authors: set[Pump] = set()

        self._parts = Parts()
        self._must_reload = False
        self._must_probe = False
        # Whether the model has reported a change since the last save began. The gate also counts a probe as one.
        self._has_change = False
        self._may_probe = True

        self.document = Document(instance) if self._definition.is_document else None
        self._did_chore_last = False
        # Whether the load has found a document that was deleted.
        self.was_deleted = False

    @property
    def _writer(self) -> Writer | None:
        return None if self.document is None else self.document.writer

    @property
    def _has_chore(self) -> bool:
        """An instance that ends leaves its chores to the next one."""
        return self._writer is not None and self._writer.has_chore and self._instance.is_running

    @property
    def _snapshot_awaits_save(self) -> bool:
        return self._writer is not None and self._writer.awaits_save

    @property
    def is_tidying(self) -> bool:
        """Whether an unused instance should stay for its document's sake."""
        return self._has_chore or self._snapshot_awaits_save

    def want_snapshot(self) -> None:
        """Lets a document try a snapshot, because its edits have ended."""
        if self._writer is not None:
            self._writer.want_snapshot()
            self.changes.notify()

    def changed(self) -> None:
        self._has_change = True
        self._hold_output()

    def _hold_output(self) -> None:
        if not self._gate.is_changed:
            self._gate.is_changed = True
            self._changed_at = now()
            self.changes.notify()

    async def run(self, not_before: float) -> None:
        """Loads the model no sooner than `not_before`, and then saves and reloads it."""
        instance = self._instance
        if now() < not_before and await self.changes.until(lambda: instance.assignment.ending, not_before - now()):
            instance.end(MOVED)
            return

        try:
            await self._load()
        except BaseException as error:  # noqa: BLE001 - it is reported, and ends the instance
            self._fail(error, "load")
            return
        instance.begin_running()

        while not instance.has_ended:
            await self._wait_for_work()
            try:
                with closing(await self._take_turn()) as access:
                    await self._use_turn(access)
            except BaseException as error:  # noqa: BLE001 - it is reported, and ends the instance
                self._fail(error, "waiting for a turn")

    def _fail(self, error: BaseException, step: str) -> None:
        """Ends the instance after an error of one of its turns. It raises an error that is no failure."""
        instance = self._instance
        if not is_failure(error):
            raise error
        if instance.assignment.ending and has_shard_left(error):
            instance.end(MOVED)
            return

        close = close_for(error, step)
        instance.reporter.failed(instance.key, step, error, close)
        instance.record.raised_fatally(step, error, close)
        if not is_refusal(close):
            instance.count_failure()

        # Those who have only read can use the next instance.
        if close is UNSAVABLE and self.document is not None and self.document.is_use_blamed:
            close = STALE
        elif close is UNSAVABLE and self._saving_authors:
            for pump in self._saving_authors:
                pump.close(UNSAVABLE)
            close = STALE

        if isinstance(error, LeaseholdError):
            instance.end(close, error)
        else:
            instance.end(close, MethodError(type(error).__name__, text_of(error)))

    def _new_access(self) -> TurnAccess:
        instance = self._instance
        return TurnAccess(instance.store, instance.assignment, self._kind, instance.key, stays=True)

    async def _load(self) -> None:
        instance = self._instance
        with closing(self._new_access()) as access:
            await access.take_turn_to_run()
            if held := instance.store.holds.refusal(self._kind.name, instance.key, "live"):
                instance.end(HELD, held)
                return
            if self._definition.must_exist and access.cached.data is None:
                raise NotFound("NOT_FOUND", f"{instance} does not exist")

            if self.document is not None and access.cached.data is None:
                self.was_deleted = await access.is_deleted_document()
                await access.wait_for_heartbeat()
                if not access.is_current():
                    instance.end(STALE)
                    return
                # Even `load` may create the document, so it runs only for a `use`, which may be an import.
                if self.was_deleted and not instance.has_uses:
                    instance.end(DELETED)
                    return

            # No other turn can commit now, so the instance is told of exactly the commits that the load does not see.
            access.cached.observer = self
            with instance.work("load").marked():
                instance.model = self._definition.make_model(instance)
            await self._read(access, "load", (self.document or instance.model).load)

    async def _read(self, access: TurnAccess, step: str, handler: Callable[[Turn[Any]], object]) -> None:
        """Runs `load` or `reload` as a turn that must not write.

        A change of the state is ignored and not refused: the model may keep that state, and a message may change it
        while the handler waits.
        """
        outcome = "failed"
        try:
            turn = _begin(access)
            turn._block.opened = self._parts.opened if step == "load" else None
            try:
                await HandlerRun(step).call(self._instance.work(step), handler, turn)
            except BaseException as error:
                await _end(turn, error)
                raise
            await _end(turn, None)

            if writes_besides_state(turn):
                why = f"{step} may only read; change the model, call changed(), and write in save"
                raise ObjectError("INVALID_STATE", f"{access.cached}: {why}")
            if turn._block.cancels:
                self._instance.reporter.cancel_ignored(step)
            outcome = "unchanged"
            self._instance.record.succeeded(step)
        finally:
            self._kind.turns[outcome] += 1

    def _time_until_save(self) -> float:
        """The seconds until a save is due. They are infinite if there is nothing to save."""
        if self._must_probe or self._snapshot_awaits_save:
            return 0
        if not self._gate.is_changed:
            return math.inf

        delay = self._definition.save_delay
        if delay is None or self._gate.waits_for_saves or self._instance.budget.is_exhausted:
            return 0
        return self._changed_at + delay - now()

    async def _wait_for_work(self) -> None:
        def has_other_work() -> bool:
            return self._must_reload or self._has_chore

        while not has_other_work() and (left := self._time_until_save()) > 0:
            if left == math.inf:
                await self.changes.until(lambda: has_other_work() or self._time_until_save() < math.inf)
            else:
                await self.changes.until(lambda: has_other_work() or self._time_until_save() <= 0, left)

        for _ in range(ITERATIONS_TO_HANDLER):
            await asyncio.sleep(0)

    async def _take_turn(self) -> TurnAccess:
        give_up = now() + self._definition.retry
        while True:
            access = self._new_access()
            try:
                await access.take_turn_to_run()
                return access
            except BaseException as error:
                access.close()
                if not _may_retry(error, give_up):
                    raise
            await asyncio.sleep(RETRY_PAUSE_S)

    async def _use_turn(self, access: TurnAccess) -> None:
        instance = self._instance
        step = "reload"
        try:
            if self._must_reload and not instance.has_ended:
                self._must_reload = False
                await self._read(access, step, instance.model.reload)

            step = "save"
            if not instance.has_ended:
                await self._write(access)
        except BaseException as error:  # noqa: BLE001 - it is reported, and ends the instance
            self._fail(error, step)

    async def _write(self, access: TurnAccess) -> None:
        """Saves and chores take turns, so that neither can starve the other."""
        writer = self._writer
        is_save_due = self._time_until_save() <= 0
        is_chore_next = self._has_chore and not (is_save_due and self._did_chore_last)
        self._did_chore_last = is_chore_next

        if writer is not None and is_chore_next:
            await self._write_log(access, writer.do_chore)
        elif writer is not None and is_save_due and writer.must_write_ahead:
            await self._write_log(access, writer.write_ahead)
        elif is_save_due:
            await self._save(access)

    async def _write_log(self, access: TurnAccess, write: Callable[[Log[Any]], None]) -> None:
        """Commits what `write` does to the document's log. No output waits for that."""
        change = await _change_by(access, lambda turn: write(turn.log(UPDATES_LOG)))
        if self._instance.has_ended or not self._may_commit(change) or change.is_empty(access.cached.alarm):
            return

        outcome = "failed"
        self._committing = access
        try:
            await self._commit(access, change)
            outcome = "committed"
        finally:
            self._committing = None
            self._kind.turns[outcome] += 1

    def _may_commit(self, change: Change) -> bool:
        """Ends the instance if `change` would overwrite another turn's."""
        # The delete of an obsolete model would erase a change that it has not seen.
        cause = self._parts.conflict if change.calls_delete else self._parts.note_save(change.parts())
        if cause:
            self._end_after_conflict(cause)
        return not cause

    async def _save(self, access: TurnAccess) -> None:
        instance = self._instance
        self._is_stored = False
        outcome = "committed"
        is_only_probe = not self._has_change
        try:
            change = await _change_by(access, self._run_save)
            if instance.has_ended or not self._may_commit(change):
                return

            # A save that always writes might cause itself, for example through a task whose end changes the state.
            is_empty = change.is_empty(access.cached.alarm)
            if is_only_probe and (change.events or not is_empty):
                self._may_probe = False

            self._committing = access
            if is_empty:
                outcome = "unchanged"
                if change.sets_alarm:
                    access.cached.alarm_sets += 1
                access.announce(change)
            else:
                await self._commit(access, change)
            self._gate.end_save()
            self._saving_authors = set()
        finally:
            self._committing = None
            self._kind.turns[outcome if self._is_stored else "failed"] += 1

    def _run_save(self, turn: Turn[Any]) -> None:
        self._must_probe = False
        self._has_change = False
        self._saving_authors = self.authors
        self.authors = set()
        self._gate.begin_save()
        self._instance.budget.begin_save()

        if self._writer is not None:
            self._writer.save(turn.log(UPDATES_LOG), may_snapshot=self._instance.is_running)
        run_plain_handler(self._instance.work("save"), self._instance.model.save, turn)

    async def _commit(self, access: TurnAccess, change: Change) -> None:
        give_up = now() + self._definition.retry
        while True:
            try:
                await access.commit(change, keeps_turn=True)
                return
            except ObjectError as error:
                if not _may_retry(error, give_up):
                    raise

            await asyncio.sleep(RETRY_PAUSE_S)
            await access.assignment.confirm()
            access.check()

    def committed(self, change: Change, by: Access) -> None:
        instance = self._instance
        is_own = by is self._committing
        if is_own:
            self._is_stored = True
            instance.record.succeeded("save")

        if change.calls_delete:
            if is_own:
                self._gate.end_save()
            instance.end_after_delete(change.events)
            return

        instance.hand_on_events(change.events)
        if not is_own and change.parts():
            self._note_foreign_change(change)

    def row_dropped(self) -> None:
        instance = self._instance
        if self._committing is not None:
            instance.reporter.save_unknown(instance.key)
            unknown = OutcomeUnknown("OUTCOME_UNKNOWN", "the save may not have been stored")
            instance.record.raised_fatally("save", unknown, MOVED if instance.assignment.ending else STALE)
            instance.count_failure()
        instance.end(STALE)

    def _note_foreign_change(self, change: Change) -> None:
        definition = self._definition
        if self.document is not None and UPDATES_PART in change.parts():
            # Neither `reload` nor an event can bring the writer of a document up to date.
            if cause := self._parts.note_foreign(change.parts(), change.parts()):
                self._instance.end_after_save(cause)
        elif definition.has("reload"):
            self._must_reload = True
        elif definition.has("save"):
            untold = change.unpublished_parts() if definition.has("event") else change.parts()
            if cause := self._parts.note_foreign(change.parts(), untold):
                self._instance.end_after_save(cause)
            elif change.changes_state and self._may_probe:
                # The turn's own events need not wait for the probe.
                self._gate.after_step(self._probe)
        self.changes.notify()

    def _probe(self) -> None:
        self._must_probe = True
        self._hold_output()
        self.changes.notify()

    def _end_after_conflict(self, cause: str) -> None:
        instance = self._instance
        if not instance.is_obsolete:
            instance.reporter.obsolete(instance.key, cause)
        instance.end_without_save(STALE)


def _begin(access: TurnAccess) -> Turn[Any]:
    turn = begin_turn(Block(access, access.cached))
    turn._block.note_start(turn.state)
    access.begin_block()
    return turn


async def _change_by(access: TurnAccess, write: Callable[[Turn[Any]], None]) -> Change:
    turn = _begin(access)
    try:
        write(turn)
        # The state may be the model's own, so it is encoded before any handler can change it again.
        change = change_of(turn)
    except BaseException as error:
        await _end(turn, error)
        raise
    await _end(turn, None)
    return change


async def _end(turn: Turn[Any], error: BaseException | None) -> None:
    turn._block.is_over = True
    await turn._block.access.end_block(error)


def _may_retry(error: BaseException, give_up: float) -> bool:
    return isinstance(error, ObjectError) and error.code in TEMPORARY and now() < give_up
