"""The messages that wait for one client, and their bound.

A burst is what the gate lets out at once, such as a history in many parts. No client could have taken a part of it
sooner, so the largest burst does not count towards the bound. For the same reason, a burst goes on while the pacer holds
the client's output back, until it is as large as the bound.
"""

from collections import deque
from collections.abc import Callable

from .sockets import Data

MAX_OUTBOX_BYTES = 16 * 1024 * 1024


class Outbox:
    def __init__(self) -> None:
        # The messages with their sizes. One that is being written is still the first.
        self.messages: deque[tuple[Data, int]] = deque()
        self._size = 0
        self._burst = -1
        self._burst_size = 0
        # The size of the largest burst since the outbox was last empty.
        self._largest_burst = 0
        self._removed = 0
        # The actions of `after_all`, each with the value of `_removed` at which it is due.
        self._actions: deque[tuple[int, Callable[[], None]]] = deque()

    def is_too_full(self) -> bool:
        return self._size - self._largest_burst > MAX_OUTBOX_BYTES

    def add(self, data: Data, size: int, burst: int, is_held_back: bool = False) -> None:
        if not self.messages:
            self._largest_burst = 0
        if burst != self._burst:
            self._burst = burst
            if not is_held_back or self._burst_size >= MAX_OUTBOX_BYTES:
                self._burst_size = 0

        self.messages.append((data, size))
        self._size += size
        self._burst_size += size
        # This runs for each receiver of each message, and a call of `max` would be much of its cost.
        if self._burst_size > self._largest_burst:  # noqa: PLR1730
            self._largest_burst = self._burst_size

    def remove_first(self) -> None:
        _, size = self.messages.popleft()
        self._size -= size
        self._removed += 1

        while self._actions and self._actions[0][0] == self._removed:
            _, action = self._actions.popleft()
            action()

    def after_all(self, action: Callable[[], None]) -> None:
        """Calls `action` once all present messages have been removed."""
        if self.messages:
            self._actions.append((self._removed + len(self.messages), action))
        else:
            action()
