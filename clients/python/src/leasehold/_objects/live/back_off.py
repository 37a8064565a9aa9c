"""Slows down the loads of a key that keeps failing.

Stock clients return at once, whatever the close code. So after a key's load or save has failed, its next instance waits
before it loads, and those clients wait in it.
"""

from collections import OrderedDict
from collections.abc import Hashable
from typing import NamedTuple

from ..._core.clock import now

# The pause after a key's first failure. It doubles with each further one.
FIRST_PAUSE_S = 0.25
MAX_PAUSE_S = 10.0
# A key's failures are forgotten this long after the last, or sooner if more keys than `MAX_FAILING_KEYS` have failed.
FORGET_S = 30.0
MAX_FAILING_KEYS = 10_000


class Failure(NamedTuple):
    at: float
    pause: float


class BackOff:
    def __init__(self) -> None:
        # The last failure of each key, the oldest first.
        self._failures: OrderedDict[Hashable, Failure] = OrderedDict()

    def note_failure(self, name: Hashable) -> None:
        self._forget_old_failures()
        last = self._failures.pop(name, None)
        pause = FIRST_PAUSE_S if last is None else min(2 * last.pause, MAX_PAUSE_S)
        self._failures[name] = Failure(now(), pause)

    def not_before(self, name: Hashable) -> float:
        """The time at which the key may load again."""
        self._forget_old_failures()
        last = self._failures.get(name)
        return 0.0 if last is None else last.at + last.pause

    def _forget_old_failures(self) -> None:
        failures = self._failures
        long_ago = now() - FORGET_S
        while failures and (len(failures) > MAX_FAILING_KEYS or next(iter(failures.values())).at < long_ago):
            failures.popitem(last=False)
