"""Tracks which shards a caller, such as an HTTP request, has entered.

A refusal promises that nothing of the request has run, so that a gateway may send it again. That is true only if the
request has entered no shard. A context variable carries the caller's record to all its tasks and threads.
"""

from contextvars import Context, ContextVar, copy_context
from dataclasses import dataclass
from typing import Protocol, TypeVar

from .clock import now
from .interface import HeldShard
from .not_mine import NotMine
from .responses import ErrorWithResponse

E = TypeVar("E", bound=BaseException)


class Latest:
    """The times of the latest events in this whole process, whichever caller they belong to."""

    # When a call was last admitted to a shard.
    entry = 0.0
    # When a call was last refused with `NotMine`.
    refusal = 0.0
    # When a request, a call, a turn or a read last arrived that was not background work.
    caller = 0.0


class LiveSocket(Protocol):
    """The socket of a request that has become a connection of a live object, as the request's server sees it."""

    # Until when the socket's input was left unread. It is infinite while the input is paused.
    paused_until: float
    # The limit of the kind for a client's message.
    max_message_bytes: int

    def hurry(self) -> None:
        """Gives the socket only a moment to write its last output once it is closed, because a hand-over waits."""


@dataclass(frozen=True, slots=True)
class KeyedRequest:
    """An HTTP request that has an `Idempotency-Key`."""

    key: str
    # Its method and its path, as in `POST /carts/ann`.
    line: str


class Caller:
    """The record of one caller. Its tasks and threads share the record through `current`."""

    def __init__(self) -> None:
        # Whether the caller has ever entered a shard or called a method.
        self.entered = False
        # The shards that the caller is in now. It may enter these again, even during a hand-over.
        self.held: list[HeldShard] = []
        # The shards of the keys that `new_key` has given to the caller.
        self.new_key_shards: set[int] = set()
        # Whether `NotMine` was raised for the caller.
        self.saw_refusal = False
        # Whether any error that has an HTTP response was raised for the caller, including `NotMine`.
        self.saw_error = False
        # Until this time the caller may enter no shard, because it was refused and may be repeated elsewhere.
        self.barred_until = 0.0
        # Whether a gateway has sent the caller to any process, because it found no key in the request.
        self.is_routed_without_key = False
        self.keyed: KeyedRequest | None = None

    def is_repeat(self) -> bool:
        """Whether a gateway has sent the caller's request before, and does not know if it ran."""
        return False

    def key_for_log(self) -> str | None:
        """The key of the caller's request, while that runs. Any thread may ask."""
        return None

    def begin_connection(self, socket: LiveSocket) -> None:
        """Notes that a live object has taken the caller's socket, and will close it in a hand-over."""

    def end_connection(self) -> None:
        """Notes that the live object is done with that socket."""


current: ContextVar[Caller | None] = ContextVar("leasehold.caller", default=None)


def without_caller() -> Context:
    """A copy of this context for work that belongs to no caller, though one may have caused it."""
    context = copy_context()
    context.run(current.set, None)
    return context


def noted(error: E) -> E:
    """Records in the current caller that `error` is about to be raised, and returns `error`."""
    if isinstance(error, NotMine):
        Latest.refusal = now()
    if caller := current.get():
        caller.saw_refusal |= isinstance(error, NotMine)
        caller.saw_error |= isinstance(error, ErrorWithResponse)
    return error
