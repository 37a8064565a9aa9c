"""Holds an instance's output until the changes before it are stored.

A "step" is a piece of synchronous code and the callbacks that it passes to `call_soon`, because a library may report a
change that way. Output first waits for the end of its step. If the model then has unsaved changes, it waits for the
next save. Otherwise it waits for the save that is under way, or leaves if there is none.
"""

import asyncio
from collections.abc import Callable
from contextvars import Context

from ..._core.interface import HeldShard, Membership
from ..._core.scope import Changes

# Handlers wait while the gate holds this much output.
MAX_HELD_BYTES = 8 * 1024 * 1024
# What each receiver adds to the size of a message. A release is one step, so this also bounds how long that takes.
RECEIVER_BYTES = 64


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
        # How often output has left. What leaves together is one burst.
        self.burst = 0
        # Is notified when output has left, or is dropped.
        self.changes = Changes()
        self._is_saving = False
        self._is_closed = False

        # Output whose step has not ended, so that no save may take it: the newest, and that whose callbacks are queued.
        self._newest = Outputs()
        self._behind_callbacks = Outputs()
        self._for_this_save = Outputs()
        self._for_next_save = Outputs()
        # Output that needs no save any more. It waits here only for the holder's decision after a stall.
        self._ready = Outputs()
        self._waiters: set[asyncio.Future[bool]] = set()

    @property
    def has_room(self) -> bool:
        in_step = self._newest.size + self._behind_callbacks.size
        return in_step + self._for_this_save.size + self._for_next_save.size + self._ready.size < MAX_HELD_BYTES

    def add(self, release: Callable[[], None], size: int = 0) -> None:
        """Calls `release` when the output may leave, or never if the instance ends first."""
        if self._is_closed:
            return

        if not self._newest.releases:
            self._call_soon(self._queue_step_end)
        self._newest.releases.append(release)
        self._newest.size += size

    def after_step(self, action: Callable[[], None]) -> None:
        """Calls `action` once the step of all output so far has ended."""
        self._call_soon(lambda: self._call_soon(action))

    def _call_soon(self, action: Callable[[], None]) -> None:
        self._membership.loop.call_soon(action, context=self._context)

    def _queue_step_end(self) -> None:
        """The code that has sent the newest output has returned, so the end is queued behind its callbacks."""
        self._behind_callbacks.take(self._newest)
        self._call_soon(self._end_step)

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

    def release_newest(self) -> None:
        """Ends the step at once. Call it only for output that cannot show a change."""
        self._behind_callbacks.take(self._newest)
        self._end_step()

    def _end_step(self) -> None:
        """Decides what the output of the step waits for."""
        self._for_next_save.take(self._behind_callbacks)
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

    def give_up_saving(self) -> None:
        """Drops the output that may need a save, because no save will follow. Later output needs none."""
        if self.waits_for_saves:
            self._drop_unready()
        self.waits_for_saves = False

    def _drop_unready(self) -> None:
        for outputs in (self._newest, self._behind_callbacks, self._for_this_save, self._for_next_save):
            outputs.clear()
        self.changes.notify()

    def close(self) -> None:
        """Drops all output, now and later."""
        self._is_closed = True
        self._drop_unready()
        self._ready.clear()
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
        self.burst += 1
        for release in releases:
            release()
        self.changes.notify()
        self._on_release()
