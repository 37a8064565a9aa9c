"""Loads shards ahead of a move, while their owners still serve them.

The handler's `on_prepare` reads a coming shard's state without an epoch. When the shard is assigned here, that state is
promoted: `on_promoted` gets it, and has only to catch up.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Container
from typing import TYPE_CHECKING, Any

from .callbacks import call
from .caller import without_caller
from .errors import reason_text
from .tasks import start_task

if TYPE_CHECKING:
    from .member import Member

log = logging.getLogger("leasehold")


class Preparing:
    """A shard is in `jobs` until it is promoted or called off. Its outcome is in `states` or `failures`."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self.jobs: dict[int, asyncio.Task[None]] = {}
        self.states: dict[int, Any] = {}
        self.failures: dict[int, str] = {}

    def begin(self, shard: int) -> None:
        if shard not in self.jobs:
            self.jobs[shard] = start_task(self._prepare(shard), context=without_caller())

    def take(self, shard: int) -> tuple[Any, ...]:
        """Ends the preparation of `shard`. Returns `(state,)` if its state is ready, and else an empty tuple."""
        if job := self.jobs.pop(shard, None):
            job.cancel()
        self.failures.pop(shard, None)
        return (self.states.pop(shard),) if shard in self.states else ()

    def keep(self, wanted: Container[int]) -> None:
        """Calls off the preparation of every shard that is not in `wanted`."""
        for shard in [shard for shard in self.jobs if shard not in wanted]:
            self.take(shard)

    async def _prepare(self, shard: int) -> None:
        if not self._member.check_time():
            return

        # The outcome counts only if this task is still the shard's job. The move may be called off meanwhile.
        job = asyncio.current_task()
        try:
            if not self._member.service.has("on_prepare"):
                raise NotImplementedError("the handler has no on_prepare")
            state = await call(self._member.service.callback("on_prepare"), shard)
            if self.jobs.get(shard) is job:
                self.states[shard] = state
        except (Exception, asyncio.CancelledError) as error:
            if self.jobs.get(shard) is job:
                self.failures[shard] = reason_text(error)
            elif isinstance(error, asyncio.CancelledError):
                raise
            log.warning("shard %d could not be prepared; its owner serves on", shard, exc_info=error)
        self._member.changed()
