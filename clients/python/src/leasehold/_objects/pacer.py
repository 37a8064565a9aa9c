"""K8: spreads the work of many watchers over iterations of the event loop."""

import asyncio
from collections import deque

from .._core.clock import now

# How long watchers may run in one iteration of the event loop.
SLICE_S = 0.005
MIN_WOKEN = 8


class Pacer:
    """Lets callers pass in order of arrival. A slice also counts what they do before their next `await`."""

    def __init__(self) -> None:
        self._waiting: deque[asyncio.Future[None]] = deque()
        # Those who were woken, and found the slice used up. They come first in the next one.
        self._late: deque[asyncio.Future[None]] = deque()
        self._slice_end: float | None = None
        self._passed = 0
        self._is_scheduled = False

    async def wait(self) -> None:
        """Returns without a pause while the slice lasts and nobody waits."""
        if not self._waiting and not self._late and self._pass():
            return
        await self.wait_in(self._waiting)

    async def wait_in(self, queue: deque[asyncio.Future[None]]) -> None:
        """Waits until `queue` is given to `admit`, and then for a slice."""
        await self._join(queue)
        while not self._pass():
            await self._join(self._late)

    def admit(self, queue: deque[asyncio.Future[None]]) -> None:
        self._waiting += queue
        queue.clear()
        self._schedule()

    def _join(self, queue: deque[asyncio.Future[None]]) -> asyncio.Future[None]:
        queue.append(asyncio.get_running_loop().create_future())
        return queue[-1]

    def _pass(self) -> bool:
        if self._slice_end is None:
            self._slice_end = now() + SLICE_S
            self._schedule()
        elif now() >= self._slice_end:
            return False
        self._passed += 1
        return True

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._next_slice)

    def _next_slice(self) -> None:
        """Wakes about as many as fit. To wake all of them each time would take quadratic time."""
        count = max(2 * self._passed, MIN_WOKEN)
        self._is_scheduled, self._slice_end, self._passed = False, None, 0
        for _ in range(min(count, len(self._late) + len(self._waiting))):
            if not (woken := (self._late or self._waiting).popleft()).done():
                woken.set_result(None)
        if self._late or self._waiting:
            self._schedule()
