"""Finds the work that may begin, without looking at all the work that waits.

Work first waits for its time, in a heap. If an obstacle then keeps it from beginning, such as a shard that is not
assigned, it waits in that obstacle's queue. Only the head of each queue is checked again.
"""

import heapq
import itertools
from collections import deque
from collections.abc import Callable, Hashable, Iterator
from typing import Generic, TypeVar

T = TypeVar("T", bound=Hashable)


class Timetable(Generic[T]):
    """The waiting alarms, messages or tasks."""

    def __init__(self, obstacle_of: Callable[[T], Hashable]) -> None:
        """`obstacle_of` names what keeps work from beginning, such as a shard, or gives `None`."""
        self._obstacle_of = obstacle_of
        self._numbers = itertools.count()
        self._work: dict[int, T] = {}
        self._number_of: dict[T, int] = {}
        # The heap and the queues may still have the numbers of work that was removed.
        self._times: list[tuple[int, int]] = []
        self._blocked: dict[Hashable, deque[int]] = {}

    def add(self, work: T, time: int) -> None:
        """Schedules `work` for `time`, in place of any earlier time."""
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
        """Removes and yields the work that may begin.

        Begin each piece of work before taking the next, because a piece that has begun may block later ones.
        """
        for work in self._due(now):
            self.remove(work)
            yield work

    def _due(self, now: int) -> Iterator[T]:
        for obstacle, queue in list(self._blocked.items()):
            while queue:
                work = self._work.get(queue[0])
                if work is not None and self._obstacle_of(work) == obstacle:
                    break
                yield from self._unless_blocked(queue[0])
                queue.popleft()
            if not queue:
                del self._blocked[obstacle]

        while self._times and self._times[0][0] <= now:
            yield from self._unless_blocked(self._times[0][1])
            heapq.heappop(self._times)

    def _unless_blocked(self, number: int) -> Iterator[T]:
        """Yields the work `number`, or queues it behind its obstacle. Work that was removed is skipped."""
        if number in self._work:
            if (obstacle := self._obstacle_of(self._work[number])) is None:
                yield self._work[number]
            else:
                self._blocked.setdefault(obstacle, deque()).append(number)
