"""Tells the holder which turns have run for long, so that an operator can find a stuck one."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from ..._core.channel import Message
from ..._core.clock import now
from ..channel import StoreChannel

if TYPE_CHECKING:
    from .access import Access

REPORT_S = 1.0
LONG_S = 1.0
MAX_REPORTED = 32


class LongTurns:
    def __init__(self, channel: StoreChannel) -> None:
        self._channel = channel
        # When each running turn began, the oldest first.
        self.running: dict[Access, float] = {}
        self._has_reported = False
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Reports until `stop`."""
        self._timer = asyncio.get_running_loop().call_later(REPORT_S, self._report)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _report(self) -> None:
        time = now()
        listed: list[Message] = []
        for access, began in self.running.items():
            if time - began < LONG_S or len(listed) == MAX_REPORTED:
                break
            # Skip a block whose lease has ended, because no other turn waits for it.
            if not access.assignment.ended:
                listed.append(_described(access, time - began))

        # After the last long turn has ended, one empty report clears the holder's list.
        if listed or self._has_reported:
            self._channel.tell({"type": "long_turns", "turns": listed})
        self._has_reported = bool(listed)
        self.start()


def _described(access: Access, seconds: float) -> Message:
    cached = access.cached
    turn = {"kind": cached.kind.name, "key": cached.key, "epoch": access.assignment.epoch, "ms": int(seconds * 1000)}
    turn["waiting"] = len(cached.turns) - 1 + cached.sharing
    return turn if access.method is None else turn | {"method": access.method}
