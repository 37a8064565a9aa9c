"""Refuses the blocks and the live loads that the holder lists as held, because they have stopped processes (C10)."""

from typing import Literal

from ..._core.channel import Message
from ..errors import HELD_DETAIL, IS_HELD, ObjectError

DESCRIPTIONS = {"open": "its block of open", "live": "its live instance"}


class WorkHeld(ObjectError):
    """The operator's page shows the hold itself, and does not count this refusal as a failure."""


class Holds:
    def __init__(self) -> None:
        # The kind, the key and the sort of each. The holder itself refuses the calls of a method.
        self._held: set[tuple[str, str, str]] = set()

    def replace(self, work: list[Message]) -> None:
        self._held = {(it["kind"], it["key"], it["work"]) for it in work}

    def has_method(self, kind: str, key: str) -> bool:
        """Whether any method of the object is held."""
        return (kind, key, "method") in self._held

    def refusal(self, kind: str, key: str, sort: Literal["open", "live"]) -> WorkHeld | None:
        """The error for work that is held. Ask once the object is loaded: the holder's list is current only then."""
        if (kind, key, sort) not in self._held:
            return None
        return WorkHeld("OVERLOADED", f"{kind} {key!r}: {DESCRIPTIONS[sort]} {IS_HELD}", HELD_DETAIL)
