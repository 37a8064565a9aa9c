"""Lets shards survive a stall, which is a time in which the event loop was blocked.

A process that wakes past its deadline may still own its shards, because the holder may have kept them. So it asks the
holder before it gives them up, and work waits for the answer. A stall is recognised by a timer that fires late.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from typing import TYPE_CHECKING

from .clock import now

if TYPE_CHECKING:
    from .member import Member

log = logging.getLogger("leasehold")

# A timer that runs this late shows a stall.
LATE_S = 0.05
# The holder has a second for its answer. That second is counted in ticks of a timer, so a further stall does not use it
# up.
WAIT_TICKS = 10
TICK_S = 0.1


class Stall:
    """Recognises a stall, and waits for the holder's answer. Use it on the event loop only."""

    def __init__(self, member: Member, give_up: Callable[[], None]) -> None:
        self._member = member
        self._give_up = give_up
        # Whether the holder can be asked to resume shards after a stall. The testkit's cannot.
        self.holder_answers = True
        # Whether the answer is awaited. Meanwhile the deadline stays in the past, so no call is admitted.
        self.asking = False
        # When the timer that watches the deadline is due.
        self.watch_due = math.inf
        # When the last stall ended.
        self._woke_at = -math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._deferred: list[Callable[[], None]] = []

    def notice(self) -> None:
        """Notes a stall if the timer that watches the deadline is late."""
        if (time := now()) > self.watch_due + LATE_S:
            self._woke_at = time

    def may_ask(self, renewed_at: float) -> bool:
        """Whether the holder can be asked, and a stall since `renewed_at` explains why the deadline has passed.

        If the deadline has passed without a stall, the holder has failed or lost its lease. The shards may then have
        other owners, so their work must stop at once.
        """
        self.notice()
        return self.holder_answers and self._member.channel.write is not None and self._woke_at > renewed_at

    def begin(self) -> None:
        self.asking = True
        self._tick(WAIT_TICKS)

    def _tick(self, left: int) -> None:
        if left:
            self._timer = self._member.loop.call_later(TICK_S, self._tick, left - 1)
        else:
            log.warning("the lease has ended: the event loop was blocked, and then the holder did not answer")
            self._give_up()

    def end(self) -> None:
        """Ends the wait for the holder. Call this once each assignment either continues or is lost."""
        if self._timer is not None:
            self._timer.cancel()
        self.asking = False
        self._timer = None
        for callback in self._deferred:
            self._member.loop.call_soon(callback)
        self._deferred.clear()

    def must_wait(self) -> bool:
        """Reads the clock, and says whether the holder's answer is awaited."""
        return self.holder_answers and not self._member.check_time() and self.asking

    async def wait(self) -> None:
        """Returns at once, unless the holder's answer is awaited."""
        while self.must_wait():
            await self._member.changes.until(lambda: not self.asking)

    def defers(self, callback: Callable[[], None]) -> bool:
        """If the holder's answer is awaited, arranges for `callback` to run after it, and returns `True`."""
        if not self.must_wait():
            return False
        self._deferred.append(callback)
        return True
