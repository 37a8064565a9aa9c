"""What a service declares to make a kind live: a subclass of `Live`, and options."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from functools import wraps
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from ..._core.errors import InvalidOption, milliseconds
from ..definitions.definition import Definition
from ..owner.turn import Turn
from ..updates.format import MAX_UPDATE_BYTES
from ..values.binary import to_json_with_bytes
from .reporter import Reporter

if TYPE_CHECKING:
    from .connection import Connection
    from .instance import Instance

V = TypeVar("V")
F = TypeVar("F", bound=Callable[..., object])


class Live(Generic[V]):
    """The model of one key in memory, with its connections, each of which has a value `V`.

    Extend it, override the handlers that you need, and give the class to `Kind.live`. Use it on the event loop only.

        class Board(leasehold.Live[User]):
            def load(self, board: Turn[list[str]]) -> None:
                self.notes = board.state

            def save(self, board: Turn[list[str]]) -> None:
                board.state = self.notes

            def message(self, connection: Connection[User], data: str | bytes) -> None:
                self.notes.append(str(data))
                self.changed()
                self.broadcast(data)  # leaves when the note is stored

    All handlers except `save` and `event` may be `async`, and are then cancelled after 30 seconds. A plain `def` runs
    on the event loop, so it must not block. The handlers of one connection run in order, and an error closes only that
    connection: with 4403 for a `Rejected`, and with 1011 for a bug.

    An error of Leasehold that a handler lets through closes with 1012 if it is `NotMine`, `OUTCOME_UNKNOWN`,
    `VERSION_CONFLICT` or `TURN_CANCELLED`. It closes with 1013 if it is `STORE_UNAVAILABLE`, `TABLE_UNAVAILABLE`,
    `OVERLOADED`, `BACKLOG_FULL` or `UNREACHABLE`. `SystemExit` and `KeyboardInterrupt` end the process.
    """

    # This is set before `__init__` runs. The name keeps clear of a subclass's own attributes.
    _live_instance: Instance

    def load(self, turn: Turn[Any], /) -> Awaitable[None] | None:
        """Reads the model, in a turn that must not write. Raise `Rejected` to refuse all who have arrived.

        The model may keep `turn.state`, whose changes this turn does not store.
        """
        return None

    def save(self, turn: Turn[Any], /) -> None:
        """Writes what has changed, after `changed`. It is a turn, and is never run again for the same changes.

        If it raises, or writes more than a turn may, the instance ends. The connections whose messages have made its
        changes are closed with 4422, or all if there are none. One save covers at most 125 messages. It may put or
        delete 10,000 entries, have 1,000 sends and events, and write 4 MiB of entries, arguments and events. Refuse a
        larger change in `message`.

        After another turn has changed the state, it may run once although the model is unchanged. That shows whether it
        writes the state.
        """

    def reload(self, turn: Turn[Any], /) -> Awaitable[None] | None:
        """Reads what another turn has changed in the state or the entries, in a turn that must not write.

        It runs before the next save. Without it, the instance ends if another turn changes what `save` writes, or
        changes a log or map that `load` has read and publishes nothing to `event`.
        """
        return None

    def connect(self, connection: Connection[V], /) -> Awaitable[None] | None:
        """A client has arrived, and is listed in `connections`. It hears nothing until this sends to it or returns.

        Take a snapshot of the model and send it with no `await` in between.

        The client gets what others have sent meanwhile before the first message of this handler, and events after the
        last. Both are dropped if it raises or closes the connection. To give a reason, send it and close with no
        `await` in between.
        """
        return None

    def message(self, connection: Connection[V], data: str | bytes, /) -> Awaitable[None] | None:
        """A client has sent a message."""
        return None

    def disconnect(self, connection: Connection[V], /) -> Awaitable[None] | None:
        """A connection is closed, and no longer listed. It follows each `connect` that has returned, once."""
        return None

    def event(self, event: Any, /) -> None:
        """A turn has published `event`, which arrives as JSON and bytes. By default, all connections get its JSON text.

        If it raises, the model has missed the event, so the instance saves and ends with 1011.
        """
        self.broadcast(to_json_with_bytes(event))

    @property
    def key(self) -> str:
        """The object's key."""
        return self._live_instance.key

    @property
    def connections(self) -> Sequence[Connection[V]]:
        """The open connections now, the oldest first."""
        return list(self._live_instance.listed)

    def changed(self) -> None:
        """Reports that the model has changed, so that `save` runs. Raises `TypeError` if the class has no `save`.

        What is sent from now on, or was sent since the last `await`, waits until that save is stored. The same
        holds if the code that sends passes this method to `call_soon`.
        """
        self._live_instance.changed()

    def broadcast(self, data: str | bytes, *, exclude: Connection[V] | None = None) -> None:
        """Like `Connection.send`, to all open connections.

        Args:
            data: The message.
            exclude: A connection that does not get it, such as its sender.
        """
        instance = self._live_instance
        instance.send([it for it in instance.listed if it is not exclude], data)

    def on_end(self, clean_up: Callable[[], object], /) -> None:
        """Calls `clean_up` once when the instance ends, for whatever reason. It may be `async`. The last runs first.

        The key's next instance waits for the clean-ups, for a second at most.
        """
        self._live_instance.add_clean_up(clean_up)

    def spawn(self, work: Coroutine[Any, Any, object], /) -> None:
        """Runs `work`, such as a game's ticks, as a task that is cancelled when the instance ends.

        The task does not keep the instance in use. If it raises, the instance saves and ends with 1011.
        """
        self._live_instance.spawn(work)


class LiveDocument(Live[V]):
    """A model that is made from updates, as with Automerge or Loro. Leasehold stores them, so it needs no `save`.

    For Yjs, use `leasehold.yjs`.

        class Words(leasehold.LiveDocument[None]):
            def __init__(self) -> None:
                self.words: set[str] = set()

            def apply(self, update: bytes) -> None:
                self.words.update(json.loads(update))

            def snapshot(self) -> bytes:
                return json.dumps(sorted(self.words)).encode()

            def is_complete(self) -> bool:
                return True

            def message(self, connection: Connection[None], data: str | bytes) -> None:
                if isinstance(data, bytes):
                    self.apply(data)
                    self.store(data)
                    self.broadcast(data)  # leaves when the update is stored

    It may still have a `load`, which runs after the stored updates have been applied, and a `save`.
    """

    def apply(self, update: bytes, /) -> None:
        """Applies a stored update or snapshot to this model. If it raises or returns a value, the load fails."""
        raise NotImplementedError

    async def _apply_stored(self, update: bytes) -> None:
        # A model that was returned instead of changed would stay empty, and its snapshot would erase the document.
        apply: Callable[[bytes], object] = self.apply
        if apply(update) is not None:
            raise TypeError("apply has returned a value; it must change the model in place, and return None")

    def snapshot(self) -> bytes:
        """Gives the whole model as one update, of up to 64 MiB. It replaces the stored updates when that pays.

        If it raises or is too large, that is logged, and the updates stay.
        """
        raise NotImplementedError

    def is_complete(self) -> bool:
        """Whether a snapshot would have all stored updates. Only then does one replace them.

        A library sets an update aside until those that it builds on have come, and may leave it out of a snapshot.
        Only you can ask the library, so the default is `False`.
        """
        return False

    def store(self, update: bytes, /) -> None:
        """Stores an update that the model has applied. Output waits for it as after `changed`, and any `save` runs.

        An update that is not bytes, or has more than 64 MiB, fails that save. It does nothing while the stored updates
        are being applied.
        """
        self._live_instance.store_update(update)


def with_defaults_of_documents(live: F) -> F:
    """Lets a client bring a whole document in one message, unless the call of `Kind.live` gives a limit.

    The signature of `Kind.live` has the default of other models, so its body cannot tell whether a limit was given.
    """

    @wraps(live)
    def call(kind: object, model: object, /, **options: object) -> object:
        if isinstance(model, type) and issubclass(model, LiveDocument):
            options.setdefault("max_message_bytes", MAX_UPDATE_BYTES)
        return live(kind, model, **options)

    return cast(F, call)


@dataclass(eq=False)
class LiveDefinition:
    """The arguments of `Kind.live`, and the kind's numbers for the metrics."""

    kind: Definition
    model: type[Live[Any]]
    must_exist: bool
    save_delay: float | None
    idle: float
    max_message_bytes: int
    retry: float
    instances: int = 0
    connections: int = 0
    reporter: Reporter = field(init=False)

    def __post_init__(self) -> None:
        self.reporter = Reporter(self.kind)

        if not isinstance(self.model, type) or not issubclass(self.model, Live):
            raise InvalidOption(f"live takes a subclass of leasehold.Live, not {self.model!r:.128}")
        for handler in ("save", "event", "is_complete") if self.is_document else ("save", "event"):
            if inspect.iscoroutinefunction(getattr(self.model, handler)):
                raise InvalidOption(f"{self.model.__name__}.{handler} must be a plain `def`, not `async`")

        for handler in ("apply", "snapshot") if self.is_document else ():
            function = getattr(self.model, handler)
            if function is getattr(LiveDocument, handler) or inspect.iscoroutinefunction(function):
                raise InvalidOption(f"{self.model.__name__} must have a plain `def {handler}`, as a LiveDocument")

        if not isinstance(self.must_exist, bool):
            raise InvalidOption(f"must_exist must be True or False, not {self.must_exist!r}")
        if type(self.max_message_bytes) is not int or self.max_message_bytes < 1:
            raise InvalidOption(f"max_message_bytes must be a whole number above 0, not {self.max_message_bytes!r}")
        _check_seconds("idle", self.idle)
        _check_seconds("retry", self.retry)
        if self.save_delay is not None:
            _check_seconds("save_delay", self.save_delay)
            if not self.has("save") and not self.is_document:
                raise InvalidOption(f"save_delay is given, but {self.model.__name__} has no save")

    @property
    def is_document(self) -> bool:
        return issubclass(self.model, LiveDocument)

    def has(self, handler: str) -> bool:
        """Whether the model overrides `handler`."""
        return getattr(self.model, handler) is not getattr(Live, handler)

    def make_model(self, instance: Instance) -> Live[Any]:
        """Makes a model whose `__init__` can already use its instance, and need not call that of `Live`."""
        model = self.model.__new__(self.model)
        model._live_instance = instance
        self.model.__init__(model)
        return model


def _check_seconds(option: str, seconds: object) -> None:
    try:
        milliseconds(option, seconds)
    except ValueError as error:
        raise InvalidOption(str(error)) from None
