"""Runs the service's code in a turn, and finds out what that code has changed.

A block is that code: a method, or the body of an `async with objects.open(…)`. It works on its own decoded copy of the
state. Afterwards the copy is encoded again, and is stored only if it differs from what it was before.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any, Protocol

from ..._core.callbacks import is_failure
from ..definitions.definition import Encoded
from ..errors import ObjectError
from ..values.outline import Node
from .access import Access
from .change import Change
from .draft import Collection, Draft
from .origins import Origins

MAX_WAITING_TURNS = 1024

# The last turn that began in this asyncio task, or in the task that started it. The turn's block is still running if
# the turn has a `task`.
last_turn: ContextVar[Access | None] = ContextVar("leasehold.turn", default=None)


def refuse_inside_turn(what: str, advice: str) -> None:
    """Raises `NESTED_TURN` inside a turn. Call it first, so that the error does not depend on who owns the key."""
    if (outer := last_turn.get()) is not None and outer.task is not None:
        raise ObjectError("NESTED_TURN", f"{what} was called inside a turn on {outer.cached}; {advice}")


class Base(Protocol):
    """What a turn starts from: the committed object, or the uncommitted result of the turn before it."""

    data: Encoded | None
    alarm: int | None
    logs: Mapping[str, int]
    # Whether this process has encoded `data`, so that the same state would give the same text.
    encoded_here: bool

    def decode(self) -> Any: ...


class TurnAccess(Access):
    """An access that runs the service's code."""

    _cancellations = 0

    def check(self) -> None:
        """Raises if a waiting turn may not go on.

        Normally that happens as soon as a hand-over begins. If the turn's caller has already entered the shard, it
        happens when half the grace has passed.
        """
        if self.stays and self.cached.shard.turns_are_over():
            raise self.too_late()
        super().check()

    def too_late(self) -> ObjectError:
        limit = "the lease" if self.assignment.ended else "half the grace of a hand-over"
        return ObjectError("TURN_CANCELLED", f"{self.cached}: the turn outlasted {limit}, and stored nothing")

    def begin_block(self) -> None:
        """Notes that the current task runs the service's code from now on."""
        task = self.task = asyncio.current_task()
        assert task is not None
        self._cancellations = task.cancelling()
        last_turn.set(self)

    async def end_block(self, error: BaseException | None) -> None:
        """Ends the block. `error` is what the block has raised, if anything.

        Raises `TURN_CANCELLED` if the turn has run out of time.

        A cancellation that other code has asked for is left as it is.
        """
        task = self.task
        self.task = None
        assert task is not None
        is_only_ours = self.interrupted and task.uncancel() <= self._cancellations

        if isinstance(error, asyncio.CancelledError):
            if is_only_ours:
                raise self.too_late() from error
        elif error is None or is_failure(error):
            if self.assignment.must_wait():
                await self.assignment.confirm()
            if self.cancelled or self.cached.shard.turns_are_over():
                raise self.too_late() from error


class Block:
    """The internal state of a `Turn`: what it started from, and what it has done besides changing the state."""

    __slots__ = (
        "_before",
        "_deleted_state",
        "_unknown",
        "access",
        "base",
        "cancels",
        "deletes",
        "draft",
        "due",
        "erases",
        "is_from_message",
        "is_over",
        "only_change",
        "opened",
        "origins",
    )

    def __init__(self, access: TurnAccess, base: Base) -> None:
        self.access = access
        self.base = base
        self.is_over = False
        self.draft: Draft | None = None
        self.origins: Origins | None = None
        self.deletes = False
        self.erases = False
        # Whether the turn has called `cancel`. On an object without a row, that leaves nothing in the draft.
        self.cancels = False
        # The time of the timer that began the turn, if a timer did.
        self.due: int | None = None
        # Whether a message or a timer began the turn.
        self.is_from_message = False
        # A migration sets this change. It is then stored in place of anything that the turn has done.
        self.only_change: Change | None = None
        # The logs and maps that the turn has asked for. They are noted only if this is a set.
        self.opened: set[Collection] | None = None
        self._unknown: Node | None = None

    def note_start(self, state: object) -> None:
        """Remembers how `state`, which was just decoded from `base`, encodes before the turn changes it."""
        base = self.base
        kind = self.access.cached.kind
        key = self.access.cached.key
        if base.data is not None and base.encoded_here and kind.codec is None:
            self._before = base.data
        else:
            self._before = kind.encode(key, state)  # The row may have the same state in another form.
            if kind.has_records and base.data is not None and base.data != self._before:
                self._unknown = kind.unknown_fields(key, state, self._before, base.data)

    def check_open(self) -> None:
        if self.is_over:
            raise RuntimeError(f"the turn on {self.access.cached} has ended")

    def open_draft(self) -> Draft:
        self.check_open()
        if self.draft is None:
            self.draft = Draft()
        return self.draft

    def refuse_after_delete(self, what: str) -> None:
        if self.deletes and not self.is_over:
            raise self._after_delete(what)

    def _after_delete(self, what: str) -> ObjectError:
        why = " cannot be stored after delete() in the same turn; to begin anew, send this object a message"
        return self.access.cached.kind.invalid(self.access.cached.key, what, why)

    def delete(self, state: object) -> None:
        """Notes that the turn deletes the object, whose state is `state` by now."""
        self.check_open()
        if not self.deletes:
            self.deletes = True
            self._deleted_state = self._encoding_of(state)

    def _encoding_of(self, state: object) -> Encoded | None:
        """`None` for a state that cannot be encoded. Its object can still be deleted."""
        try:
            return self.access.cached.kind.encode(self.access.cached.key, state)
        except ObjectError:
            return None

    def deletion(self, state: object) -> Change:
        """What to store for a turn that has called `delete`, and has ended with `state`."""
        # An encoding that differs each time, as with a nonce, shows no change.
        last = self._encoding_of(state)
        if last != self._deleted_state and last == self._encoding_of(state):
            raise self._after_delete("state")
        if self.draft is not None:
            self.draft.keep_messages()
        return Change(deletes=self.base.data is not None, draft=self.draft, calls_delete=True, erases=self.erases)

    def change(self, state: object, alarm: tuple[object] | None) -> Change:
        """What to store for the turn's final `state`. `alarm` is `(value,)` if the turn has assigned to it."""
        base = self.base
        kind = self.access.cached.kind
        key = self.access.cached.key
        change = Change(draft=self.draft)
        data = kind.encode(key, state)
        change.changes_state = data != self._before
        if alarm is not None:
            change.alarm = None if alarm[0] is None else kind.encode_alarm(key, alarm[0])
            change.sets_alarm = change.alarm is not None or base.alarm is not None

        # A new object gets a row even with an unchanged state, if something else needs that row.
        needs_row = base.data is None and (
            change.sets_alarm or kind.store_initial or (self.draft and self.draft.needs_row())
        )
        if change.changes_state or needs_row:
            change.data = kind.row_for(key, state, data, self._unknown)
        elif kind.has_models:
            kind.check_read_back(key, state, data)
        return change
