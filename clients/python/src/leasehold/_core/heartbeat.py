"""Renews the lease between the steps that Leasehold begins.

A step is the service's code up to its next `await`. Steps that are ready together run one after another, and a renewal
needs several iterations of the event loop. So steps that are each harmless could add up to a stall. To prevent that,
whatever begins a step asks here first. If the last renewal is overdue, a claim goes out, and steps wait for its answer.

A beat is the usual time between two answers of the holder.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import TYPE_CHECKING

from .clock import now
from .stall import TICK_S, WAIT_TICKS

if TYPE_CHECKING:
    from .member import Member

BEATS_PER_LEASE = 12
# Without a lower limit, each step would send a claim once the lease has ended.
MIN_BEAT_S = 0.05
# While the event loop is free, the claim that was answered last is at most two beats old.
OVERDUE_BEATS = 3


class Heartbeat:
    """Implements `interface.HeartbeatWait`, whose comments say what its methods promise."""

    def __init__(self, member: Member, send_claim: Callable[[], None]) -> None:
        self._member = member
        self._send_claim = send_claim
        self._beat_s = 0.0
        self._overdue_at = math.inf
        # Until this time, steps begin without any further check.
        self._free_until = -math.inf
        # When this has last sent a claim.
        self._sent_at = -math.inf
        # Since when steps wait, or `None` if none does.
        self._waiting_since: float | None = None
        # Whether a wait has ended, and no step has asked since.
        self._has_waited = False
        self._timer: asyncio.TimerHandle | None = None
        self._deferred: list[Callable[[], None]] = []

    def must_wait(self) -> bool:
        time = now()
        if time < self._free_until:
            return False

        member = self._member
        if member.stall.must_wait():
            return True
        if not member.check_time():
            return False

        # After a wait, steps get at least one beat. Otherwise they would starve while other code keeps the event loop
        # so busy that each answer is overdue when it is read.
        if self._has_waited:
            self._has_waited = False
            self._free_until = min(max(self._overdue_at, time + self._beat_s), member.deadline)
            return False

        if self._waiting_since is None:
            self._waiting_since = time
            self._tick(WAIT_TICKS)
            self.send_if_overdue()
        return True

    def defers(self, callback: Callable[[], None]) -> bool:
        if not self.must_wait():
            return False
        if not self._member.stall.defers(callback):
            self._deferred.append(callback)
        return True

    async def wait(self) -> None:
        while self.must_wait():
            woken = asyncio.Event()
            if self.defers(woken.set):
                await woken.wait()

    def send_if_overdue(self) -> None:
        time = now()
        if time >= self._overdue_at and time >= self._sent_at + self._beat_s:
            self._sent_at = time
            self._send_claim()

    def note_renewal(self, sent_at: float, valid_s: float) -> None:
        """Notes that the holder has answered the claim that was sent at `sent_at`."""
        self._beat_s = max(valid_s / BEATS_PER_LEASE, MIN_BEAT_S)
        self._overdue_at = sent_at + OVERDUE_BEATS * self._beat_s

        if self._waiting_since is not None:
            # An answer that has lain in the socket during a long step leaves too little of the lease for the next one.
            if sent_at >= self._waiting_since - self._beat_s:
                self.end_wait()
        elif not self._has_waited:
            self._free_until = min(max(self._free_until, self._overdue_at), sent_at + valid_s)

    def end_wait(self) -> None:
        """Lets the waiting steps go on."""
        if self._timer is None:
            return

        self._timer.cancel()
        self._timer = None
        self._waiting_since = None
        self._has_waited = True
        for callback in self._deferred:
            self._member.loop.call_soon(callback)
        self._deferred.clear()

    def _tick(self, left: int) -> None:
        """Limits the wait as `Stall` does, so that a slow holder only slows steps down."""
        if left:
            self._timer = self._member.loop.call_later(TICK_S, self._tick, left - 1)
        else:
            self.end_wait()
