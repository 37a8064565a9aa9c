"""Divides the time of a hand-over between calls and the flush.

A request may use the whole grace that the service has set, which would leave no time for `on_revoked`. So the holder is
asked for a longer grace. The extra time is called the reserve, and the flush can run in it.
"""

from collections.abc import Mapping
from typing import Any

DEFAULT_GRACE_MS = 10_000
# The longest grace that a holder accepts.
MAX_GRACE_MS = 3_600_000
# The longest reserve. It must fit into `executor.LEAVE_MARGIN_S`, the 25 s that leaving waits beyond the drain and the
# grace.
MAX_FLUSH_MS = 15_000
# Without a flush, a cancelled call needs only the time to unwind.
MAX_UNWIND_MS = 100


def after_calls_ms(grace_ms: float, *, flushes: bool) -> int:
    """The time that a hand-over needs after its last call was cancelled. `flushes` says if there is `on_revoked`."""
    return int(min(grace_ms / 4, MAX_FLUSH_MS if flushes else MAX_UNWIND_MS))


def holders_grace_ms(options: Mapping[str, Any], *, flushes: bool) -> float:
    """The grace to ask the holder for. It includes the reserve."""
    grace_ms: float = options.get("grace_ms", DEFAULT_GRACE_MS)
    reserve_ms = min(after_calls_ms(grace_ms, flushes=flushes), max(MAX_GRACE_MS - grace_ms, 0))
    return grace_ms + reserve_ms


def grace_and_reserve(holders_ms: float, options: Mapping[str, Any], *, flushes: bool) -> tuple[float, float]:
    """Splits the holder's grace into the service's grace and the reserve, both in seconds.

    If the holder's grace differs from the one that this process asked for, there is no reserve.
    """
    is_ours = holders_ms == holders_grace_ms(options, flushes=flushes)
    grace_ms = options.get("grace_ms", DEFAULT_GRACE_MS) if is_ours else holders_ms
    return grace_ms / 1000, (holders_ms - grace_ms) / 1000
