"""Errors, and the ways in which a lease ends."""

from dataclasses import dataclass
from enum import StrEnum

MAX_REASON_CHARS = 256
MAX_NUMBER = 2**63 - 1
MAX_SECONDS = 10**9


class LeaseholdError(Exception):
    """The base of this package's errors."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        """What went wrong, for programs: a code such as `UNREACHABLE` or `REJECTED`."""
        self.message = message
        """What went wrong, for people."""

    def __str__(self) -> str:
        return self.message


class InvalidOption(LeaseholdError, ValueError):
    """An option of `join` or `objects` is wrong. The message names it."""

    def __init__(self, message: str) -> None:
        super().__init__("INVALID_OPTION", message)


class QuotaError(LeaseholdError):
    """A reservation failed or was lost."""

    def __init__(self, code: str, message: str, retry_after: float | None = None) -> None:
        super().__init__(code, message)
        self.retry_after = retry_after
        """How many seconds to wait before you try again, or `None` if waiting does not help."""


class Fenced(LeaseholdError):
    """Raise it in a load when storage has recorded the epoch `recorded` for another writer.

    The manager then assigns the shard again above that epoch.
    """

    def __init__(self, recorded: int) -> None:
        super().__init__("FENCED", f"storage has recorded epoch {recorded} for another writer")
        self.recorded = whole_number("recorded", recorded)
        """The epoch that storage has recorded."""


class Lost(StrEnum):
    """Why a shard was lost without an orderly hand-over."""

    LEASE_ENDED = "LEASE_ENDED"
    """The lease was not renewed in time, or the event loop was blocked for too long."""
    GRACE_OVER = "GRACE_OVER"
    """The hand-over took longer than the grace."""
    MOVED_WHILE_LOADING = "MOVED_WHILE_LOADING"
    """The shard moved before it had loaded."""
    EPOCH_CHANGED = "EPOCH_CHANGED"
    """The manager assigned the shard again under another epoch."""
    FENCED = "FENCED"
    """Storage has recorded another owner."""
    CALLBACK_FAILED = "CALLBACK_FAILED"
    """A callback of the handler failed."""


@dataclass(frozen=True, slots=True)
class Over:
    """How a lease ended: lost, refused with a reason, or else handed over."""

    lost: Lost | None = None
    """Why the shard was lost, if it was."""
    refused: str | None = None
    """Why the shard was refused, if it was."""

    @property
    def handed_over(self) -> bool:
        """Whether `on_revoked` returned in time."""
        return self.lost is None and self.refused is None

    def __str__(self) -> str:
        if self.lost is not None:
            return f"the shard was lost: {self.lost}"
        return "the shard was handed over" if self.handed_over else f"the shard was refused: {self.refused}"


class LeaseOver(LeaseholdError):
    """The lease ended before guarded work did. A write that had begun may or may not have been applied."""

    def __init__(self, over: Over) -> None:
        super().__init__("LEASE_OVER", str(over))
        self.over = over
        """How the lease ended."""


def reason_text(why: object) -> str:
    """Turns `why` into a reason that the holder accepts: short, not empty, and valid UTF-8."""
    text = str(why) or (type(why).__name__ if isinstance(why, BaseException) else "no reason given")
    return text[:MAX_REASON_CHARS].encode(errors="replace").decode()


def whole_number(name: str, value: object) -> int:
    """Checks a number before it goes into a line. A bad one would make the holder close the connection."""
    if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= MAX_NUMBER:
        raise ValueError(f"{name} must be a whole number from 0 to 2^63 - 1, not {value!r}")
    return value


def milliseconds(name: str, seconds: object) -> int:
    """Checks a duration in seconds, and converts it to the milliseconds that the holder expects."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds <= MAX_SECONDS:
        raise ValueError(f"{name} must be a number of seconds from 0 to 10^9, not {seconds!r}")
    return round(seconds * 1000)
