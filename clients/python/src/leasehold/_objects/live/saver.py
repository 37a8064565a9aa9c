"""The turns of an instance: its load, its saves, and its reloads after other turns.

A save has usually taken the model's pending changes, so it is never run again. Only its commit is repeated.

A save must not overwrite what another turn has stored. A model with `reload` reads that first. For any other model, the
parts (the state, and each log and map) that its saves write are compared with those that other turns have changed.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING, Any

from ..._core.clock import now
from ..._core.errors import LeaseholdError
from ..._core.scope import Changes
from ..errors import MethodError, NotFound, ObjectError
from ..owner.access import Access
from ..owner.block import Block, TurnAccess
from ..owner.change import STATE, Change, Part
from ..owner.turn import Turn, begin_turn, change_of, writes_besides_state
from .closing import CANNOT_SAVE, RESTARTING, has_shard_left, is_refusal, report
from .handlers import run_handler, run_plain_handler

if TYPE_CHECKING:
    from .instance import Instance

log = logging.getLogger("leasehold")

# After a failure with one of these codes nothing is stored, and the same request may succeed later.
TEMPORARY = ("STORE_UNAVAILABLE", "OVERLOADED")
RETRY_PAUSE_S = 0.2
# A message that has arrived needs this many iterations of the event loop to reach its handler. A save waits for those,
# so that edits which arrive together share it.
ITERATIONS_TO_HANDLER = 3
MAX_FOREIGN_PARTS = 256
SAVE_ADVICE = "refuse such a change in message, or lower max_message_bytes"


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

        self._must_reload = False
        # Whether a save must run even without a change, to show whether it writes the state.
        self._must_probe = False
        self._has_saved = False
        # The parts that `load` has opened, that saves have written, and that other turns have changed.
        self._opened: set[Part] = set()
        self._written: set[Part] = set()
        self._foreign: set[Part] = set()

    def changed(self) -> None:
        if not self._gate.is_changed:
            self._gate.is_changed = True
            self._changed_at = now()
            self.changes.notify()

    async def run(self, not_before: float) -> None:
        """Loads the model no sooner than `not_before`, and then saves and reloads it."""
        instance = self._instance
        if now() < not_before and await self.changes.until(lambda: instance.assignment.ending, not_before - now()):
            instance.end(RESTARTING)
            return

        try:
            await self._load()
        except Exception as error:  # noqa: BLE001 - it is reported, and ends the instance
            self._fail(error, "load")
            return
        instance.begin_running()

        while not instance.has_ended:
            await self._wait_for_work()
            try:
                with closing(await self._take_turn()) as access:
                    await self._use_turn(access)
            except Exception as error:  # noqa: BLE001 - it is reported, and ends the instance
                self._fail(error, "waiting for a turn")

    def _fail(self, error: Exception, step: str) -> None:
        instance = self._instance
        if instance.assignment.ending and has_shard_left(error):
            instance.end(RESTARTING)
            return

        if step == "save" and isinstance(error, ObjectError) and error.too_large:
            log.error("%s: save failed: %s; %s", instance, error.message, SAVE_ADVICE)
            close = CANNOT_SAVE
        elif step == "save" and is_refusal(error):
            log.error("%s: save failed", instance, exc_info=error)
            close = CANNOT_SAVE
        elif step == "save":
            close = report(error, instance, step, otherwise=CANNOT_SAVE)
        else:
            close = report(error, instance, step)

        if step == "save" or not is_refusal(error):
            instance.count_failure()
        if isinstance(error, LeaseholdError):
            instance.end(close, error)
        else:
            instance.end(close, MethodError(type(error).__name__, str(error)))

    def _new_access(self) -> TurnAccess:
        instance = self._instance
        return TurnAccess(instance.store, instance.assignment, self._kind, instance.key, stays=True)

    async def _load(self) -> None:
        instance = self._instance
        with closing(self._new_access()) as access:
            await access.take_turn_to_run()
            if self._definition.must_exist and access.cached.data is None:
                raise NotFound("NOT_FOUND", f"{instance} does not exist")

            # No other turn can commit now, so the instance is told of exactly the commits that the load does not see.
            access.cached.observer = self
            instance.model = self._definition.make_model(instance)
            await self._read(access, "load", instance.model.load)

    async def _read(self, access: TurnAccess, step: str, handler: Callable[[Turn[Any]], object]) -> None:
        """Runs `load` or `reload` as a turn that must not write.

        A change of the state is ignored and not refused: the model may keep that state, and a message may change it
        while the handler waits.
        """
        outcome = "failed"
        try:
            turn = _begin(access)
            turn._block.opened = self._opened if step == "load" else None
            try:
                await run_handler(handler, turn)
            except BaseException as error:
                await _end(turn, error)
                raise
            await _end(turn, None)

            if writes_besides_state(turn):
                why = f"{step} may only read; change the model, call changed(), and write in save"
                raise ObjectError("INVALID_STATE", f"{access.cached}: {why}")
            outcome = "unchanged"
        finally:
            self._kind.turns[outcome] += 1

    def _time_until_save(self) -> float:
        """The seconds until a save is due. They are infinite if there is nothing to save."""
        if self._must_probe:
            return 0
        if not self._gate.is_changed:
            return math.inf

        delay = self._definition.save_delay
        if delay is None or self._gate.waits_for_saves or self._instance.budget.is_exhausted:
            return 0
        return self._changed_at + delay - now()

    async def _wait_for_work(self) -> None:
        while not self._must_reload and (left := self._time_until_save()) > 0:
            if left == math.inf:
                await self.changes.until(lambda: self._must_reload or self._time_until_save() < math.inf)
            else:
                await self.changes.until(lambda: self._must_reload or self._time_until_save() <= 0, left)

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
            if self._time_until_save() <= 0 and not instance.has_ended:
                await self._save(access)
        except Exception as error:  # noqa: BLE001 - it is reported, and ends the instance
            self._fail(error, step)

    async def _save(self, access: TurnAccess) -> None:
        instance = self._instance
        self._is_stored = False
        outcome = "committed"
        try:
            change = await self._run_save(access)
            if instance.has_ended:
                return
            if not self._foreign.isdisjoint(change.parts()):
                self._end_after_foreign_change()
                return
            self._written |= change.parts()

            self._committing = access
            if change.is_empty(access.cached.alarm):
                outcome = "unchanged"
                if change.sets_alarm:
                    access.cached.alarm_sets += 1
                access.announce(change)
            else:
                await self._commit(access, change)
            self._gate.end_save()
        finally:
            self._committing = None
            self._kind.turns[outcome if self._is_stored else "failed"] += 1

    async def _run_save(self, access: TurnAccess) -> Change:
        turn = _begin(access)
        self._must_probe = False
        self._has_saved = True
        self._gate.begin_save()
        self._instance.budget.begin_save()

        try:
            run_plain_handler(self._instance.model.save, turn)
            # The state may be the model's own, so it is encoded before any handler can change it again.
            change = change_of(turn)
        except BaseException as error:
            await _end(turn, error)
            raise
        await _end(turn, None)
        return change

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
        if instance.is_obsolete:
            return

        is_own = by is self._committing
        if is_own:
            self._is_stored = True

        if change.calls_delete:
            if is_own:
                self._gate.end_save()
            instance.end_after_delete(change.events)
            return

        instance.hand_on_events(change.events)
        if not is_own and (parts := change.parts()):
            self._note_foreign_change(parts)

    def row_dropped(self) -> None:
        if self._committing is not None:
            log.warning("%s: a save may not have been stored, so the instance ends", self._instance)
            self._instance.count_failure()
        self._instance.end(RESTARTING)

    def _note_foreign_change(self, parts: set[Part]) -> None:
        if self._definition.has("reload"):
            self._must_reload = True
        elif self._definition.has("save"):
            self._foreign |= parts
            # Until the first save, assume that saves write the logs and maps that the load has opened.
            own = self._written if self._has_saved else self._opened
            if not own.isdisjoint(parts) or len(self._foreign) > MAX_FOREIGN_PARTS:
                self._end_after_foreign_change()
            elif STATE in parts and not self._has_saved:
                self._must_probe = True
        self.changes.notify()

    def _end_after_foreign_change(self) -> None:
        log.info("%s: another turn has changed what the instance saves, so it ends; it has no reload", self._instance)
        self._instance.end_after_step(RESTARTING)


def _begin(access: TurnAccess) -> Turn[Any]:
    turn = begin_turn(Block(access, access.cached))
    turn._block.note_start(turn.state)
    access.begin_block()
    return turn


async def _end(turn: Turn[Any], error: BaseException | None) -> None:
    turn._block.is_over = True
    await turn._block.access.end_block(error)


def _may_retry(error: BaseException, give_up: float) -> bool:
    return isinstance(error, ObjectError) and error.code in TEMPORARY and now() < give_up
