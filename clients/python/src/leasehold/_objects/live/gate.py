"""Holds an instance's output until the changes before it are stored.

The gate keeps two lists of output: one waits for the save that is under way, and one for the next. New output joins the
second list. After the synchronous step, that list stays if the model has unsaved changes. Otherwise it joins the first
list, or leaves if no save is under way. A save that begins takes the second list as its own.
"""

import asyncio
from collections.abc import Callable
from contextvars import Context

from ..._core.interface import HeldShard, Membership


class Outputs:
    """Functions that each let one output leave, in order, and the bytes of those outputs."""

    __slots__ = ("releases", "size")

    def __init__(self) -> None:
        self.releases: list[Callable[[], None]] = []
        self.size = 0

    def take(self, later: "Outputs") -> None:
        """Moves all of `later` to the end of this list."""
        self.releases += later.releases
        self.size += later.size
        later.clear()

    def clear(self) -> None:
        self.releases = []
        self.size = 0


class Gate:
    def __init__(
        self, membership: Membership, assignment: HeldShard, context: Context, on_release: Callable[[], None]
    ) -> None:
        self._membership = membership
        self._assignment = assignment
        self._context = context
        self._on_release = on_release
        # Whether output waits for saves. It does not while saves are delayed.
        self.waits_for_saves = True
        # Whether the model has a change that no save has taken yet.
        self.is_changed = False
        self._is_saving = False
        self._is_closed = False
        self._is_step_end_due = False

        self._for_this_save = Outputs()
        self._for_next_save = Outputs()
        # Output that needs no save any more. It waits here only for the holder's decision after a stall.
        self._ready = Outputs()
        self._waiters: set[asyncio.Future[bool]] = set()

    @property
    def held_bytes(self) -> int:
        return self._for_this_save.size + self._for_next_save.size + self._ready.size

    def add(self, release: Callable[[], None], size: int = 0) -> None:
        """Calls `release` when the output may leave, or never if the instance ends first."""
        if self._is_closed:
            return

        self._for_next_save.releases.append(release)
        self._for_next_save.size += size
        if not self._is_step_end_due:
            self._is_step_end_due = True
            self._membership.loop.call_soon(self.end_step, context=self._context)

    async def passed(self) -> bool:
        """Waits as an output does. Returns `False` if the instance ends first."""
        if self._is_closed:
            return False

        def release() -> None:
            if not waiter.done():
                waiter.set_result(True)

        waiter: asyncio.Future[bool] = self._membership.loop.create_future()
        self._waiters.add(waiter)
        self.add(release)
        try:
            return await waiter
        finally:
            self._waiters.remove(waiter)

    def end_step(self) -> None:
        """Decides what the output of the synchronous step waits for."""
        self._is_step_end_due = False
        if self.waits_for_saves and self.is_changed:
            return

        if self.waits_for_saves and self._is_saving:
            self._for_this_save.take(self._for_next_save)
        else:
            self._ready.take(self._for_next_save)
            self._release()

    def begin_save(self) -> None:
        """Call it in the same step as the model's `save`."""
        self.is_changed = False
        self._is_saving = True
        if self.waits_for_saves:
            self._for_this_save.take(self._for_next_save)

    def end_save(self) -> None:
        """Call it once the save is stored."""
        self._is_saving = False
        self._ready.take(self._for_this_save)
        self._release()

    def drop_unsaved(self) -> None:
        """Drops the output that waits for a save, because no save will follow."""
        self.end_step()
        self._for_this_save.clear()
        self._for_next_save.clear()

    def close(self) -> None:
        """Drops all output, now and later."""
        self._is_closed = True
        for outputs in (self._for_this_save, self._for_next_save, self._ready):
            outputs.clear()
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(False)

    def _release(self) -> None:
        if not self._ready.releases:
            return
        # A former owner's model may be stale, so even output without a change needs a valid lease.
        if self._membership.defer_after_stall(self._release) or not self._assignment.alive():
            return

        releases = self._ready.releases
        self._ready.clear()
        for release in releases:
            release()
        self._on_release()
