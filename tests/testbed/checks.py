"""How a check fails, and how a long one shows its progress."""

import time
from collections.abc import Callable

BEGAN = time.monotonic()


class Failed(AssertionError):
    """A check did not pass."""


def say(text: str) -> None:
    """One line of progress, with the time since the start."""
    print(f"[{time.monotonic() - BEGAN:6.1f}s] {text}\n", end="", flush=True)  # one write, for threads


def expect(condition: object, message: str) -> None:
    if not condition:
        raise Failed(message)


def refused(reason: str, action: Callable[[], object]) -> None:
    """Runs an action whose command must fail with `reason` in its output."""
    try:
        action()
    except Failed as error:
        expect(reason in str(error).partition("\nexit code")[2], f"expected {reason!r} from: {error}")
    else:
        raise Failed(f"expected a failure with {reason!r}")
