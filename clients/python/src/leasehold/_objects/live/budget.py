"""Bounds the input that one save covers, so that edits which fit alone do not fail together.

Each message takes a share of the budget before its handler runs, first come, first served. If the model has unsaved
changes when the handler ends, the share stays taken until the next save begins.

A handler that is slow gives its share back early, so that it holds up nobody. Large messages are therefore also handled
one at a time: two slow ones could otherwise end together, and share a save.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from ..._core.clock import now
from .gate import Gate

BUDGET_BYTES = 256 * 1024
# A turn may have 1,000 sends and events, so a save has room for eight for each message.
MAX_MESSAGES = 125
MIN_SHARE_BYTES = BUDGET_BYTES // MAX_MESSAGES
LARGE_BYTES = BUDGET_BYTES // 2
SLOW_HANDLER_S = 0.5


class Share:
    """One message's part of the budget."""

    __slots__ = ("granted", "size")

    # This is set if the message has to wait.
    granted: asyncio.Future[None]

    def __init__(self, message_size: int) -> None:
        self.size = min(max(message_size, MIN_SHARE_BYTES), BUDGET_BYTES)


class Budget:
    def __init__(self, gate: Gate, on_exhausted: Callable[[], None]) -> None:
        self._gate = gate
        self._on_exhausted = on_exhausted
        # It is negative if slow handlers have ended while the budget was in use.
        self._free = BUDGET_BYTES
        # The shares of the handled messages whose changes wait for the next save.
        self._unsaved = 0
        # When each handler began that still has its share, the oldest first.
        self._running: dict[Share, float] = {}
        self._waiting: deque[Share] = deque()
        # The one large message that is waiting for the budget or being handled, and the others.
        self._large: Share | None = None
        self._next_large: deque[Share] = deque()
        self._slow_timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    @property
    def is_exhausted(self) -> bool:
        return bool(self._waiting)

    async def take(self, size: int) -> Share:
        """Waits until a message of `size` bytes may be handled, or the instance has ended."""
        share = Share(size)
        is_large = size > LARGE_BYTES
        if self._is_closed or (not is_large and not self._waiting and self._has_room(share)):
            self._begin(share)
            return share

        share.granted = asyncio.get_running_loop().create_future()
        queue = self._next_large if is_large else self._waiting
        queue.append(share)
        self.grant()
        await share.granted
        return share

    def give_back(self, share: Share) -> None:
        """Call it when the message's handler has ended. With unsaved changes, the share is freed by the next save."""
        self._free_running(share)
        if share is self._large:
            self._large = None
        if self._gate.is_changed:
            self._free -= share.size
            self._unsaved += share.size
        self.grant()

    def begin_save(self) -> None:
        self._free += self._unsaved
        self._unsaved = 0
        self.grant()

    def close(self) -> None:
        """Ends all waits, now and later."""
        self._is_closed = True
        self._waiting += self._next_large
        self._next_large.clear()
        self.grant()

    def grant(self) -> None:
        """Lets in the waiting messages for which there is room now."""
        if self._next_large and self._large is None:
            self._large = self._next_large.popleft()
            self._waiting.append(self._large)

        while self._waiting and (self._is_closed or self._has_room(self._waiting[0])):
            share = self._waiting.popleft()
            if not share.granted.cancelled():
                self._begin(share)
                share.granted.set_result(None)

        if self._waiting:
            self._watch_oldest_handler()
            self._on_exhausted()

    def _has_room(self, share: Share) -> bool:
        return share.size <= self._free and self._gate.has_room

    def _begin(self, share: Share) -> None:
        self._free -= share.size
        self._running[share] = now()

    def _free_running(self, share: Share) -> None:
        if self._running.pop(share, None) is not None:
            self._free += share.size

    def _watch_oldest_handler(self) -> None:
        if self._running and self._slow_timer is None:
            oldest, began = next(iter(self._running.items()))
            left = began + SLOW_HANDLER_S - now()
            self._slow_timer = asyncio.get_running_loop().call_later(left, self._free_slow, oldest)

    def _free_slow(self, share: Share) -> None:
        self._slow_timer = None
        self._free_running(share)
        self.grant()
