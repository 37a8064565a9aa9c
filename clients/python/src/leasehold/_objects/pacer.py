"""Spreads the work of a crowd over iterations of the event loop.

One commit can wake thousands of watchers, and one broadcast thousands of sockets. If all ran at once, they would block
the event loop. So they may run only for a short time in each iteration, which is called a slice, and the rest wait for
the next one.

Each waits in a lane, which any hashable value names. The lanes take turns to go first, so a long one holds up no other.
"""

import asyncio
import itertools
from collections import deque
from collections.abc import Hashable

from .._core.clock import now
from .._core.interface import HeartbeatWait

# How long the waiters may run in one iteration of the event loop.
SLICE_S = 0.005
MIN_WOKEN = 8


class Pacer:
    """Lets the waiters of each lane run in order of arrival.

    The time from a waiter's wake-up to its next `await` counts towards the slice.
    """

    def __init__(self, scale: int = 1, heartbeat: HeartbeatWait | None = None) -> None:
        """A slice lasts `scale` times `SLICE_S`. Give a `heartbeat` if the waiters begin the service's code."""
        self._scale = scale
        self._heartbeat = heartbeat
        self._lanes: dict[Hashable, deque[asyncio.Future[None]]] = {}
        # The waiters whose turn had come when the slice was used up. They return to the front of their lanes.
        self._late: list[tuple[Hashable, asyncio.Future[None]]] = []
        self._slice_end: float | None = None
        # How many waiters have run in this slice.
        self._passed = 0
        self._is_scheduled = False

    def try_pass(self, lane: Hashable = None) -> bool:
        """Whether the caller may run at once, which it may while the slice lasts and nobody waits in its lane."""
        if self._lanes.get(lane) or not self.has_time():
            return False
        self._passed += 1
        return True

    def has_time(self) -> bool:
        """Whether the slice lasts. The first to ask begins it."""
        if self._heartbeat is not None and self._heartbeat.must_wait():
            self._schedule()
            return False
        if self._slice_end is not None:
            return now() < self._slice_end
        self._slice_end = now() + self._scale * SLICE_S
        self._schedule()
        return True

    async def wait(self, lane: Hashable = None) -> None:
        """Waits until the caller may run."""
        if not self.try_pass(lane):
            await self.wait_in(self._queue_of(lane), lane)

    async def wait_in(self, queue: deque[asyncio.Future[None]], lane: Hashable = None) -> None:
        """Waits until `queue` is given to `admit`, and then for a slice."""
        queue.append(asyncio.get_running_loop().create_future())
        await queue[-1]
        await self.wait_at_front(lane)

    async def wait_at_front(self, lane: Hashable) -> None:
        """Waits for a slice, ahead of all who wait in `lane`."""
        while not self.has_time():
            woken = asyncio.get_running_loop().create_future()
            self._late.append((lane, woken))
            await woken
        self._passed += 1

    def admit(self, queue: deque[asyncio.Future[None]]) -> None:
        self._queue_of(None).extend(queue)
        queue.clear()

    def _queue_of(self, lane: Hashable) -> deque[asyncio.Future[None]]:
        self._schedule()
        return self._lanes.setdefault(lane, deque())

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._next_slice)

    def _next_slice(self) -> None:
        """Wakes twice as many waiters as ran in the last slice. Waking all each time would take quadratic time."""
        if self._heartbeat is not None and self._heartbeat.defers(self._next_slice):
            return

        while self._late:
            lane, late = self._late.pop()
            self._queue_of(lane).appendleft(late)

        count = max(2 * self._passed, self._scale * MIN_WOKEN)
        self._is_scheduled = False
        self._slice_end = None
        self._passed = 0
        if self._lanes:
            self._wake(count)

    def _wake(self, count: int) -> None:
        # A lane that is emptied here keeps its place until the next slice, because its waiters may turn out late.
        self._lanes = {lane: queue for lane, queue in self._lanes.items() if queue}
        waiters = (queue.popleft() for queue in self._lanes.values() for _ in range(len(queue)))
        for woken in itertools.islice(waiters, count):
            if not woken.done():
                woken.set_result(None)

        if self._lanes:
            first = next(iter(self._lanes))
            self._lanes[first] = self._lanes.pop(first)
            self._schedule()
