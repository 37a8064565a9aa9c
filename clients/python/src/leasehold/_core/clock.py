"""The clock on which deadlines are counted. It keeps running while the machine sleeps, as a lease does."""

import sys
import time
from collections.abc import Callable
from functools import partial


def choose(platform: str) -> Callable[[], float]:
    """Returns the best clock of `platform`, in seconds."""
    if not hasattr(time, "clock_gettime"):  # Windows, which runs only the testkit
        return time.monotonic
    if platform == "linux" and hasattr(time, "CLOCK_BOOTTIME"):
        return partial(time.clock_gettime, time.CLOCK_BOOTTIME)
    # On macOS this clock counts sleep, and time.monotonic() does not.
    return partial(time.clock_gettime, time.CLOCK_MONOTONIC)


now = choose(sys.platform)
