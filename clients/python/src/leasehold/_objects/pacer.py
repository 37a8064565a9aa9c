"""Spreads the work of many watchers over iterations of the event loop.

One commit can wake thousands of watchers or followers. If all ran at once, they would block the event loop. So they may
run only for a short time in each iteration, which is called a slice, and the rest wait for the next one.
"""

import asyncio
from collections import deque

from .._core.clock import now

# How long watchers may run in one iteration of the event loop.
SLICE_S = 0.005
MIN_WOKEN = 8


class Pacer:
    """Lets watchers run in order of arrival.

    The time from a watcher's wake-up to its next `await` counts towards the slice.
    """

    def __init__(self) -> None:
        self._waiting: deque[asyncio.Future[None]] = deque()
        # The watchers that were woken and found the slice used up. They come first in the next slice.
        self._late: deque[asyncio.Future[None]] = deque()
        self._slice_end: float | None = None
        # How many watchers have run in this slice.
        self._passed = 0
        self._is_scheduled = False

    async def wait(self) -> None:
        """Waits until the caller may run. It returns at once while the slice lasts and nobody else waits."""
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
        """Whether one more watcher may run now. The first one begins the slice."""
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
        """Wakes twice as many watchers as ran in the last slice. Waking all each time would take quadratic time."""
        count = max(2 * self._passed, MIN_WOKEN)
        self._is_scheduled = False
        self._slice_end = None
        self._passed = 0

        for _ in range(min(count, len(self._late) + len(self._waiting))):
            queue = self._late or self._waiting
            woken = queue.popleft()
            if not woken.done():
                woken.set_result(None)
        if self._late or self._waiting:
            self._schedule()
