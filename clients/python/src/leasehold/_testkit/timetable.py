"""Finds the work that may begin, without looking at all the work that waits."""

import heapq
import itertools
from collections import deque
from collections.abc import Callable, Hashable, Iterator
from typing import Generic, TypeVar

T = TypeVar("T", bound=Hashable)


class Timetable(Generic[T]):
    """Work waits for its time, and then in one queue for each obstacle. Only the head of such a queue is tried."""

    def __init__(self, obstacle_of: Callable[[T], Hashable]) -> None:
        """`obstacle_of` names what keeps work from beginning, such as a shard, or gives `None`."""
        self._obstacle_of = obstacle_of
        self._numbers = itertools.count()
        self._work: dict[int, T] = {}
        self._number_of: dict[T, int] = {}
        # These two may still have the numbers of work that was removed.
        self._times: list[tuple[int, int]] = []
        self._blocked: dict[Hashable, deque[int]] = {}

    def add(self, work: T, time: int) -> None:
        """Replaces its earlier time."""
        self.remove(work)
        number = self._number_of[work] = next(self._numbers)
        self._work[number] = work
        heapq.heappush(self._times, (time, number))

    def remove(self, work: T) -> None:
        if work in self._number_of:
            del self._work[self._number_of.pop(work)]

    def next_time(self) -> int | None:
        while self._times and self._times[0][1] not in self._work:
            heapq.heappop(self._times)
        return self._times[0][0] if self._times else None

    def waits_for(self, obstacle: Hashable) -> bool:
        return obstacle in self._blocked

    def has_due(self, now: int) -> bool:
        return next(self._due(now), None) is not None

    def take_due(self, now: int) -> Iterator[T]:
        """Begin each before taking the next, since it may become that one's obstacle."""
        for work in self._due(now):
            self.remove(work)
            yield work

    def _due(self, now: int) -> Iterator[T]:
        for obstacle, queue in list(self._blocked.items()):
            while queue and (queue[0] not in self._work or self._obstacle_of(self._work[queue[0]]) != obstacle):
                yield from self._unless_blocked(queue[0])
                queue.popleft()
            if not queue:
                del self._blocked[obstacle]
        while self._times and self._times[0][0] <= now:
            yield from self._unless_blocked(self._times[0][1])
            heapq.heappop(self._times)

    def _unless_blocked(self, number: int) -> Iterator[T]:
        if number in self._work:
            if (obstacle := self._obstacle_of(self._work[number])) is None:
                yield self._work[number]
            else:
                self._blocked.setdefault(obstacle, deque()).append(number)
