"""Connects a `LiveDocument` to its log: it loads the model, takes its updates, and asks it for snapshots (N7)."""

from __future__ import annotations

import asyncio
import inspect
import time
from typing import TYPE_CHECKING, Any, cast

from ..._core.callbacks import is_failure
from ..errors import ObjectError, mark_too_large
from ..owner.turn import Turn
from ..updates import reading
from ..updates.format import UPDATES_LOG, checked_update
from ..updates.replay import Replay
from ..updates.writer import Writer
from .handlers import call_handler
from .model import LiveDocument

if TYPE_CHECKING:
    from .instance import Instance

# A load lets other work run after it has applied updates for this long.
SLICE_S = 0.02


class Document:
    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        # This is set once the stored updates have been applied.
        self.writer: Writer | None = None
        # Whether a `use` has taken the blame for the update that cannot be stored, so that no connection is at fault.
        self.is_use_blamed = False

    @property
    def _model(self) -> LiveDocument[Any]:
        return cast(LiveDocument[Any], self._instance.model)

    async def load(self, turn: Turn[Any]) -> None:
        """Applies the stored updates, and then runs the model's own `load`."""
        log = turn.log(UPDATES_LOG)
        replay = Replay()
        await reading.run(reading.up_to(log.last, replay), log.page)

        slice_end = time.perf_counter() + SLICE_S
        for update in replay.updates:
            if time.perf_counter() > slice_end:
                await asyncio.sleep(0)
                slice_end = time.perf_counter() + SLICE_S
            await self._instance.store.heartbeat.wait()
            await self._model._apply_stored(update)

        self.writer = Writer(replay, log.last, self._take_snapshot)
        loading = self._model.load(turn)
        if inspect.isawaitable(loading):
            await loading

    def store(self, update: object) -> bool:
        """Returns whether the model has changed. A library may report the updates of the load too, which are stored."""
        if self.writer is None:
            return False

        try:
            self.writer.add(checked_update("an update", update))
        except (TypeError, ValueError) as error:
            self.writer.refuse(error)
        return True

    @property
    def refusal(self) -> Exception | None:
        """Why an update of the model cannot be stored."""
        return None if self.writer is None else self.writer.refusal

    def blame_use(self) -> None:
        """Raises the refusal for a `use` that has begun before it, unless another one has taken the blame."""
        refusal = self.refusal
        if refusal is None or self.is_use_blamed:
            return

        self.is_use_blamed = True
        if isinstance(refusal, ValueError):
            raise ObjectError("INVALID_STATE", mark_too_large(str(refusal)), too_large=True)
        raise ObjectError("INVALID_STATE", str(refusal))

    def _take_snapshot(self) -> bytes | None:
        instance = self._instance
        try:
            with instance.work("snapshot").marked():
                if not call_handler(self._model.is_complete):
                    instance.reporter.snapshot_incomplete(instance.key)
                    return None
                return checked_update("a snapshot", call_handler(self._model.snapshot))
        except BaseException as error:
            if not is_failure(error):
                raise
            instance.reporter.snapshot_skipped(instance.key, error)
            return None
