"""F5: a request has the whole grace, so the holder is asked for a reserve behind it, in which the flush can run."""

from collections.abc import Mapping
from typing import Any

from ._handler import callback

DEFAULT_GRACE_MS = 10_000
# The longest that a holder accepts.
MAX_GRACE_MS = 3_600_000
# It is a part of the 25 s that a stop gets beyond the drain and the grace.
MAX_FLUSH_MS = 15_000
# Without a flush, a cancelled request needs only the time to unwind.
MAX_UNWIND_MS = 100


def after_requests_ms(grace_ms: float, handler: object) -> int:
    """The time that a hand-over needs after its last request was broken off."""
    return int(min(grace_ms / 4, MAX_FLUSH_MS if callback(handler, "on_revoked") else MAX_UNWIND_MS))


def with_reserve(options: Mapping[str, Any], handler: object) -> dict[str, Any]:
    """The options for the holder, whose grace includes the reserve."""
    grace_ms = options.get("grace_ms", DEFAULT_GRACE_MS)
    reserve_ms = min(after_requests_ms(grace_ms, handler), max(MAX_GRACE_MS - grace_ms, 0))
    return {**options, "grace_ms": grace_ms + reserve_ms}


def grace_and_reserve(holders_ms: float, options: Mapping[str, Any], handler: object) -> tuple[float, float]:
    """Splits the grace that a holder has named, into seconds. One that was not asked for has no reserve."""
    is_ours = holders_ms == with_reserve(options, handler)["grace_ms"]
    grace_ms = options.get("grace_ms", DEFAULT_GRACE_MS) if is_ours else holders_ms
    return grace_ms / 1000, (holders_ms - grace_ms) / 1000
