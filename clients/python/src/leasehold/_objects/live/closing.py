"""Why a connection is closed. The code tells the client whether to return: it should not after 1009, or from 4000 on.

A client may be anybody, so a reason never quotes an error, except for a `Rejected`.
"""

from typing import NamedTuple

from ..._core.errors import LeaseholdError, LeaseOver
from ..._core.not_mine import NotMine
from ..errors import NotFound, Rejected
from ..owner.access import ShardLeft
from ..owner.holds import WorkHeld

MAX_REASON_BYTES = 123
REJECTED_CODE = 4403
STALE_CODES = ("OUTCOME_UNKNOWN", "VERSION_CONFLICT")
UNAVAILABLE_CODES = ("STORE_UNAVAILABLE", "TABLE_UNAVAILABLE", "OVERLOADED", "BACKLOG_FULL", "UNREACHABLE")


class Close(NamedTuple):
    code: int
    reason: str


TOO_LARGE = Close(1009, "the message is too large")
FAILED = Close(1011, "the service has failed")
MOVED = Close(1012, "the object is moving or restarting")
STALE = Close(1012, "the object must be loaded again")
UNAVAILABLE = Close(1013, "the service is unavailable or overloaded")
HELD = Close(1013, "the object is held; try again later")
TOO_SLOW = Close(1013, "the client reads too slowly")
NOT_FOUND = Close(4404, "the object does not exist")
DELETED = Close(4410, "the object was deleted")
NOT_ROUTED = Close(4421, "the request was not routed by its key; give `up` or `dev` the flag --key, or set route.key")
UNSAVABLE = Close(4422, "the change cannot be saved")


def checked_close(code: int, reason: str) -> Close:
    """Checks that a WebSocket can send `code`, and cuts `reason` to what it can send."""
    if not isinstance(code, int) or not (1000 <= code <= 1003 or 1007 <= code <= 1014 or 3000 <= code <= 4999):
        raise ValueError(f"code must be a close code of WebSocket, such as 1000 or 4000 to 4999, not {code!r}")
    return Close(code, reason.encode(errors="replace")[:MAX_REASON_BYTES].decode(errors="ignore"))


def has_shard_left(error: BaseException) -> bool:
    if isinstance(error, ShardLeft | NotMine | LeaseOver):
        return True
    return isinstance(error, LeaseholdError) and error.code == "TURN_CANCELLED"


def close_for(error: BaseException, step: str) -> Close:
    """How to close the connections that an error of `step` hits."""
    if step != "save" and isinstance(error, Rejected):
        return checked_close(REJECTED_CODE, str(error.message))
    # In any other step, the object that was not found is another one.
    if step == "load" and isinstance(error, NotFound):
        return NOT_FOUND
    if has_shard_left(error):
        return MOVED
    if isinstance(error, LeaseholdError) and error.code in STALE_CODES:
        return STALE
    if isinstance(error, WorkHeld):
        return HELD
    if isinstance(error, LeaseholdError) and error.code in UNAVAILABLE_CODES:
        return UNAVAILABLE
    return UNSAVABLE if step == "save" else FAILED


def is_refusal(close: Close) -> bool:
    """Whether the application has turned the client away on purpose."""
    return close.code in (REJECTED_CODE, NOT_FOUND.code)
