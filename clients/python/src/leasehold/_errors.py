"""Errors, and the ways in which a lease ends."""

from dataclasses import dataclass
from enum import StrEnum

MAX_REASON_CHARS = 256
MAX_NUMBER = 2**63 - 1


class LeaseholdError(Exception):
    """The base of this package's errors. `code` is the holder's, such as `UNREACHABLE` or `REJECTED`."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return self.message


class InvalidOption(LeaseholdError, ValueError):
    """An option of `join` or `objects` is wrong. The message names it."""

    def __init__(self, message: str) -> None:
        super().__init__("INVALID_OPTION", message)


class QuotaError(LeaseholdError):
    """A reservation failed or was lost. `retry_after` is in seconds, or `None` if waiting does not help."""

    def __init__(self, code: str, message: str, retry_after: float | None = None) -> None:
        super().__init__(code, message)
        self.retry_after = retry_after


class Fenced(LeaseholdError):
    """Raise it in a load when storage has recorded the epoch `recorded` for another writer.

    The manager then assigns the shard again above that epoch.
    """

    def __init__(self, recorded: int) -> None:
        super().__init__("FENCED", f"storage has recorded epoch {recorded} for another writer")
        self.recorded = whole_number("recorded", recorded)


class Lost(StrEnum):
    """Why a shard went without an orderly hand-over."""

    LEASE_ENDED = "LEASE_ENDED"
    GRACE_OVER = "GRACE_OVER"
    MOVED_WHILE_LOADING = "MOVED_WHILE_LOADING"
    EPOCH_CHANGED = "EPOCH_CHANGED"
    FENCED = "FENCED"
    CALLBACK_FAILED = "CALLBACK_FAILED"


@dataclass(frozen=True, slots=True)
class Over:
    """How a lease ended: lost, refused with a reason, or else handed over."""

    lost: Lost | None = None
    refused: str | None = None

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


def reason_text(why: object) -> str:
    """Makes a reason that the holder accepts: short, not empty, and valid UTF-8."""
    text = str(why) or (type(why).__name__ if isinstance(why, BaseException) else "no reason given")
    return text[:MAX_REASON_CHARS].encode(errors="replace").decode()


def whole_number(name: str, value: object) -> int:
    """Checks a number before it goes into a line. A bad one would make the holder close the connection."""
    if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= MAX_NUMBER:
        raise ValueError(f"{name} must be a whole number from 0 to 2^63 - 1, not {value!r}")
    return value
