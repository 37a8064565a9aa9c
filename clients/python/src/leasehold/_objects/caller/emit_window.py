"""Keeps an attempt from emitting faster than the holder can store."""

import asyncio
from contextvars import Context

from ..._core.channel import Message
from ..._core.clock import now
from ..._core.tasks import start_task
from .requests import Exchange

# After so much, an attempt waits until the holder has room.
WINDOW_ITEMS, WINDOW_BYTES = 256, 256 * 1024
# A function that awaits nothing but `emit` gives the event loop a turn so often. Only then do its items leave.
YIELD_EVERY_S = 0.002


class EmitWindow:
    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        self._items = self._bytes = 0
        self._yield_at = 0.0
        self._room: asyncio.Task[Message] | None = None

    async def sent(self, size: int) -> Message:
        """Counts an item, and returns when the next may follow. The answer is an error if the attempt has ended."""
        self._items, self._bytes = self._items + 1, self._bytes + size
        if self._room is None and (self._items >= WINDOW_ITEMS or self._bytes >= WINDOW_BYTES):
            self._room = start_task(self._ask_for_room(), context=Context())
        if self._room is not None:
            return await asyncio.shield(self._room)
        if now() >= self._yield_at:
            await asyncio.sleep(0)
            self._yield_at = now() + YIELD_EVERY_S
        return {"type": "emitted"}

    async def _ask_for_room(self) -> Message:
        self._items = self._bytes = 0
        try:
            return await self._exchange({"type": "emit", "items": []})
        finally:
            self._room = None
