"""The `Turn` that the service's code gets: exclusive access to one object."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any, Generic, TypeVar, TypeVarTuple, overload

from ..._core.channel import Message
from ..definitions.definition import check_key, time_at
from ..definitions.method import Method
from ..definitions.table import Table
from ..errors import ObjectError
from ..tracing import current_trace
from ..values.json import BadValue
from ..values.records import record_of
from ..values.typed import values_of
from .block import Block
from .change import Change
from .draft import Draft, is_timer
from .entries import Log, Map
from .rows import derive_rows, encode_row

T = TypeVar("T")
V = TypeVar("V")
Arguments = TypeVarTuple("Arguments")

MAX_TIMER_NAME_BYTES = 256


class Turn(Generic[T]):
    """An object within a method, or within `async with objects.open(key)`.

    Once the method or the block has ended, the turn refuses further writes, and `state` is only a copy.
    """

    __slots__ = ("_alarm", "_block", "_sets_alarm", "_state", "repeated", "result")

    _block: Block

    def __init__(self, state: T, alarm: datetime | None) -> None:
        self._state = state
        self.result: Any = None
        """The result of a turn of `open`: a JSON value of up to 1 MiB, which is stored under the idempotency key.

        A method returns its result instead of setting this.
        """
        self.repeated = False
        """Whether the idempotency key was used before.

        If so, `result` is the result of the first turn under that key, and this turn stores nothing.
        """
        self._alarm = alarm
        self._sets_alarm = False

    @property
    def state(self) -> T:
        """This turn's own copy of the state. Change it, or assign another."""
        return self._state

    @state.setter
    def state(self, state: T) -> None:
        if hasattr(self, "_block"):  # A unit test may make a turn of its own.
            self._block.check_open()
            self._block.refuse_after_delete("state")
        self._state = state

    @property
    def key(self) -> str:
        """The object's key."""
        return self._block.access.cached.key

    @property
    def alarm(self) -> datetime | None:
        """When `on_alarm` is due. Assign a time with a zone, which is stored in whole milliseconds, or `None`."""
        return self._alarm

    @alarm.setter
    def alarm(self, time: datetime | None) -> None:
        if hasattr(self, "_block"):
            self._block.check_open()
            if time is not None:
                self._block.refuse_after_delete("alarm")
        self._alarm = time
        self._sets_alarm = True

    @property
    def due(self) -> datetime | None:
        """The time of the timer that runs this method, or `None`. Add to it to repeat a timer without drift."""
        return None if self._block.due is None else time_at(self._block.due)

    def now(self) -> datetime:
        """The current time on the clock of alarms and timers, in UTC. In the testkit, only `advance` moves it."""
        return time_at(self._block.access.store.unix_ms())

    def delete(self) -> None:
        """Removes the row, the alarm, the entries, the timers and the tasks when the turn commits.

        Its derived rows are removed too. Of the turn's other changes, only its result, its messages and its inserted
        rows are stored. Setting a state, an alarm or a timer after this call fails the turn with `ObjectError`, and so
        does adding an entry or a task.
        """
        if hasattr(self, "_block"):
            self._block.delete(self._state)

    def erase(self) -> None:
        """Like `delete`, and also erases what that leaves for a while. It works on an object without a row too.

        That is the object's stored results, the outputs of its tasks, its error texts, and the messages that are kept
        for it. A request that has run before, this one included, raises `ResultErased` if it is repeated.
        """
        if hasattr(self, "_block"):
            self._block.delete(self._state)
            self._block.erases = True

    @overload
    def log(self, name: str, *, migrate: Callable[[Any], object] | None = None) -> Log[Any]: ...
    @overload
    def log(self, name: str, of: type[V], *, migrate: Callable[[Any], object] | None = None) -> Log[V]: ...
    def log(self, name: str, of: Any = Any, *, migrate: Callable[[Any], object] | None = None) -> Log[Any]:
        """One of the object's logs: entries that are numbered from 1.

        Args:
            name: 1 to 128 letters, digits, `.`, `_` or `-`. An object may have at most 100 logs.
            of: The type of its entries, such as a dataclass. Default: any JSON value.
            migrate: Gets each entry as JSON before it is decoded, to rename or remove fields. It also gets entries that
                are in the new form already.
        """
        return Log(self._block, name, of, migrate)

    @overload
    def map(self, name: str, *, migrate: Callable[[Any], object] | None = None) -> Map[Any]: ...
    @overload
    def map(self, name: str, of: type[V], *, migrate: Callable[[Any], object] | None = None) -> Map[V]: ...
    def map(self, name: str, of: Any = Any, *, migrate: Callable[[Any], object] | None = None) -> Map[Any]:
        """One of the object's maps: entries in the order of their keys.

        Args:
            name: 1 to 128 letters, digits, `.`, `_` or `-`.
            of: The type of its entries, such as a dataclass. Default: any JSON value.
            migrate: Gets each entry as JSON before it is decoded, to rename or remove fields. It also gets entries that
                are in the new form already.
        """
        return Map(self._block, name, of, migrate)

    def insert(self, table: Table[V], row: V, /) -> None:
        """Inserts a row into one of your own tables, once, if and only if this turn commits.

        The row stays when the object is deleted. If it breaks a constraint, the turn fails with `ConstraintViolated`.

        Args:
            table: A table that the kind lists in `inserts`.
            row: An instance of the table's class. Its values are read now. A turn may insert 1,000 rows into one table.
        """
        if not isinstance(table, Table):
            raise TypeError(f"insert takes a leasehold.Table, not {table!r:.128}")
        cached = self._block.access.cached
        kind = cached.kind
        draft = self._block.open_draft()
        if kind.tables.inserted.get(table.name) is not table:
            why = f"kind {kind.name} does not list this table {table.name}; add it to `inserts` of the kind"
            raise ObjectError("INVALID_FIELD", why)

        _add_rows(self._block, draft, table, [encode_row(kind, cached.key, table, row)])

    def send(
        self,
        method: Method[*Arguments, Any],
        key: str,
        /,
        *arguments: *Arguments,
        after: timedelta | None = None,
        at: datetime | None = None,
        name: str | None = None,
    ) -> None:
        """Sends a message that runs `method` exactly once on the object `key`, if and only if this turn commits.

        Messages to one object keep their order. With `after` or `at`, the message is a timer. Deleting this object
        cancels its timers.

        Args:
            method: A method of any kind.
            key: The receiver's key.
            *arguments: The method's arguments after its turn.
            after: Makes it a timer that is due after this delay.
            at: Makes it a timer that is due at this time.
            name: Names a timer, which replaces this object's earlier one of that name. 1 to 256 bytes.
        """
        if not isinstance(method, Method):
            raise TypeError(f"send takes a method of a Kind, not {method!r:.128}")
        self._add_send(method._signature.line(key, arguments), after, at, name)

    def _add_send(
        self, send: Message, after: timedelta | None, at: datetime | None, name: str | None, keep_output_ms: int = 0
    ) -> None:
        """Adds the time, the name and the trace to a message, a timer or a task, and puts it into the draft."""
        block = self._block
        cached = self._block.access.cached
        if after is not None and (at is not None or not isinstance(after, timedelta)):
            raise ObjectError("INVALID_FIELD", "after must be a timedelta, and cannot be given with at")
        if after is not None:
            try:
                at = self.now() + after
            except OverflowError:
                raise cached.kind.invalid(cached.key, "after", " must give a time from 1970 to 9999") from None
        if at is not None:
            block.refuse_after_delete("timer")
            send["at"] = cached.kind.encode_time(cached.key, "at", at)

        if name is not None:
            check_key("name", name, MAX_TIMER_NAME_BYTES)
            if not is_timer(send):
                raise ObjectError("INVALID_FIELD", "name is only for a timer; give it after or at")
            send["name"] = name

        if trace := current_trace():
            send["trace"] = trace
        # A backlog is the queue of undelivered messages from one object to another. If a message began this turn, the
        # holder allows a longer backlog. Otherwise two objects that reply to each other could block each other for
        # good.
        if block.is_from_message:
            send["spare"] = True

        try:
            block.open_draft().send(send, keep_output_ms)
        except OverflowError as error:
            raise cached.kind.invalid(cached.key, "send", f": {error}", too_large=True) from None

    def publish(self, event: object, /) -> None:
        """Gives `event` to this object's live instance, if and only if this turn commits.

        By default the instance sends it to all its connections, as JSON text. Events keep the order of their commits.
        An event is not stored, so without an instance it is dropped.

        Args:
            event: JSON and bytes, a dataclass or a Pydantic model, of up to 1 MiB. It counts towards the turn's limits
                as a message does.
        """
        cached = self._block.access.cached
        draft = self._block.open_draft()
        hint: Any = type(event) if record_of(event) else Any
        try:
            draft.publish(values_of(hint).encode(event, cached.kind.rules, cached.key))
        except BadValue as error:
            why = f"{error.path} cannot be encoded: {error}"
            raise cached.kind.invalid(cached.key, "event", why, too_large=error.too_large) from error
        except OverflowError as error:
            raise cached.kind.invalid(cached.key, "event", f": {error}", too_large=True) from None

    def cancel(self, name: str) -> None:
        """Cancels this object's timer or task of that name, if it has one. That also stops a task's `then`."""
        check_key("name", name, MAX_TIMER_NAME_BYTES)
        cached = self._block.access.cached
        draft = self._block.open_draft()
        self._block.cancels = True
        if self._block.base.data is None:
            # An object without a row has no stored timers, so only one from this turn can need cancelling.
            draft.timers.pop(name, None)
            return
        try:
            draft.set_timer(name, None)
        except OverflowError as error:
            raise cached.kind.invalid(cached.key, "cancel", f": {error}", too_large=True) from None


def begin_turn(block: Block) -> Turn[Any]:
    base = block.base
    turn = Turn(base.decode(), None if base.alarm is None else time_at(base.alarm))
    turn._block = block
    return turn


def writes_besides_state(turn: Turn[Any]) -> bool:
    """Whether a turn has written entries or rows, sent or published something, assigned to the alarm, or called `delete`."""
    draft = turn._block.draft
    has_writes = draft is not None and bool(draft or draft.events)
    return has_writes or turn._sets_alarm or turn._block.deletes


def change_of(turn: Turn[Any]) -> Change:
    """What a turn that has ended must store."""
    block = turn._block
    if block.deletes:
        return block.deletion(turn._state)

    change = block.only_change or block.change(turn._state, (turn.alarm,) if turn._sets_alarm else None)
    cached = block.access.cached
    if change.data is not None:
        for derived in cached.kind.tables.derived.values():
            rows = derive_rows(block.access.store, cached.kind, cached.key, change.data, derived)
            if change.draft is None:
                change.draft = Draft()
            _add_rows(block, change.draft, derived.table, rows)
    return change


def _add_rows(block: Block, draft: Draft, table: Table[Any], rows: list[str]) -> None:
    try:
        draft.add_rows(table.name, rows)
    except OverflowError as error:
        cached = block.access.cached
        raise cached.kind.invalid(cached.key, "row", f" of {table.name}: {error}", too_large=True) from None
