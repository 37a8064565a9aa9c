"""Keeps a task's attempt from emitting items faster than the holder can store them.

Items are sent without waiting for an answer. After each window of items, the attempt sends an empty `emit` that does
get an answer. The holder gives that answer once its buffer has room.
"""

import asyncio
from contextvars import Context

from ..._core.channel import Message
from ..._core.clock import now
from ..._core.tasks import start_task
from .requests import Exchange

# The size of a window.
WINDOW_ITEMS = 256
WINDOW_BYTES = 256 * 1024
# Items are sent only when the event loop runs. So a function that awaits nothing but `emit` yields this often.
YIELD_EVERY_S = 0.002


class EmitWindow:
    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        self._items = 0
        self._bytes = 0
        self._yield_at = 0.0
        self._room: asyncio.Task[Message] | None = None

    async def sent(self, size: int) -> Message:
        """Counts an item, and returns when the next may follow. The result is an `error` if the attempt has ended."""
        self._items += 1
        self._bytes += size
        if self._room is None and (self._items >= WINDOW_ITEMS or self._bytes >= WINDOW_BYTES):
            self._room = start_task(self._ask_for_room(), context=Context())
        if self._room is not None:
            return await asyncio.shield(self._room)

        if now() >= self._yield_at:
            await asyncio.sleep(0)
            self._yield_at = now() + YIELD_EVERY_S
        return {"type": "emitted"}

    async def _ask_for_room(self) -> Message:
        self._items = 0
        self._bytes = 0
        try:
            return await self._exchange({"type": "emit", "items": []})
        finally:
            self._room = None
