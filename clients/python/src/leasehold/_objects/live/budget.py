"""Bounds the input of an instance that is being handled or is not saved yet.

Each message takes a share of the budget before its handler runs, first come, first served. A large message takes all of
it, and so shares its save with no other message.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from .gate import Gate

BUDGET_BYTES = 256 * 1024
MIN_SHARE_BYTES = 256
# Input also waits while the gate holds this much output.
MAX_HELD_BYTES = 8 * 1024 * 1024


class Budget:
    def __init__(self, gate: Gate, on_exhausted: Callable[[], None]) -> None:
        self._gate = gate
        self._on_exhausted = on_exhausted
        self._free = BUDGET_BYTES
        # The shares of the handled messages whose changes wait for the next save.
        self._unsaved = 0
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()
        self._is_closed = False

    @property
    def is_exhausted(self) -> bool:
        return bool(self._waiting)

    async def take(self, size: int) -> int:
        """Waits until a message of `size` bytes may be handled, or the instance has ended. Returns its share."""
        share = min(max(size, MIN_SHARE_BYTES), BUDGET_BYTES)
        if not self._waiting and self._has_room(share):
            self._free -= share
            return share

        granted = asyncio.get_running_loop().create_future()
        self._waiting.append((share, granted))
        self._on_exhausted()
        await granted
        return share

    def give_back(self, share: int) -> None:
        """Call it when the message's handler has ended. With unsaved changes, the share is freed by the next save."""
        if self._gate.is_changed:
            self._unsaved += share
        else:
            self._free += share
            self.grant()

    def begin_save(self) -> None:
        self._free += self._unsaved
        self._unsaved = 0
        self.grant()

    def close(self) -> None:
        """Ends all waits, now and later."""
        self._is_closed = True
        self.grant()

    def grant(self) -> None:
        """Lets in the waiting messages for which there is room now."""
        while self._waiting and self._has_room(self._waiting[0][0]):
            share, granted = self._waiting.popleft()
            if not granted.cancelled():
                self._free -= share
                granted.set_result(None)

    def _has_room(self, share: int) -> bool:
        return self._is_closed or (share <= self._free and self._gate.held_bytes < MAX_HELD_BYTES)
