"""Tracks what one request has done, so that the middleware knows whether a refusal may say that nothing ran."""

import asyncio
import math
from collections.abc import Callable

from .._core.caller import Caller, KeyedRequest, Latest, LiveSocket, current
from .._core.clock import now
from .._core.interface import Membership
from .._core.not_mine import NotMine
from .._core.responses import ErrorWithResponse
from .keys import BadKey, gateway_key, header_values, raw_path
from .types import Scope
from .uvicorn import UvicornSocket

# For how long the leftover tasks of a refused request are barred from entering any shard. The time is limited, because
# that request may also have started a task that lives as long as the process.
BARRED_S = 10.0


def _always() -> bool:
    return True


class Request(Caller):
    def __init__(self, membership: Membership, scope: Scope, uvicorn_socket: UvicornSocket | None) -> None:
        super().__init__()
        self._membership = membership
        self._uvicorn_socket = uvicorn_socket
        self._began = now()
        self.is_from_gateway = False
        self._is_repeat = False
        # The request's scope until the request is over, and its key if the middleware has read one.
        self.scope: Scope | None = scope
        self.key: str | None = None
        # Returns false once the middleware has ended the request.
        self.may_go_on: Callable[[], bool] = _always
        # An error of ours that the application did not catch, and that its framework turned into a 500.
        self.uncaught: ErrorWithResponse | None = None

        # The request's socket while a live object has it, and until when a live object had it.
        self.live_socket: LiveSocket | None = None
        self.live_until = -math.inf
        self.on_connection_end: Callable[[], None] | None = None

    def note_idempotency_key(self, scope: Scope) -> None:
        """Reads the `Idempotency-Key` that `scope` has."""
        key = header_values(scope, "idempotency-key")[0].decode("latin-1")
        self.keyed = KeyedRequest(key, f"{scope.get('method', 'GET')} {raw_path(scope).decode('latin-1')}")
        self._is_repeat = bool(header_values(scope, "leasehold-repeat"))

    def is_repeat(self) -> bool:
        # The mark outlasts a short request, for the sake of its leftover tasks.
        return self._is_repeat and (self.scope is not None or now() < self._began + BARRED_S)

    def key_for_log(self) -> str | None:
        if (scope := self.scope) is None:
            return None
        try:
            return self.key or gateway_key(scope)
        except BadKey:
            return None

    def begin_connection(self, socket: LiveSocket) -> None:
        self.live_socket = socket
        self.live_until = math.inf
        if self._uvicorn_socket is not None:
            self._uvicorn_socket.begin_connection(socket)

    def end_connection(self) -> None:
        self.live_socket = None
        self.live_until = now()
        if self.on_connection_end is not None:
            self.on_connection_end()

    def try_refuse(self, shard: int) -> bool:
        """Whether a refusal of `shard` may promise that nothing ran. If so, the request is barred from all shards."""
        # Set the bar first, and then read `entered`. A thread that enters a shard does the reverse, so one of the two
        # always sees the other.
        self.barred_until = now() + BARRED_S
        if self.entered or self._last_possible_entry(shard) >= self._began:
            self.barred_until = 0.0
        return bool(self.barred_until)

    def _last_possible_entry(self, shard: int) -> float:
        """The last time at which a shard may have been entered for this request, but outside its context.

        Such an entry, for example from a thread, does not set `entered`.
        """
        in_threads = self._membership.entries_without_caller
        if self.saw_refusal:
            return in_threads.get(shard, 0.0)
        if Latest.refusal >= self._began:
            # The refusal came from a shared task or thread, which has no context or that of another request.
            return Latest.entry
        return max(in_threads.values(), default=0.0)


def current_request() -> Request | None:
    caller = current.get()
    return caller if isinstance(caller, Request) else None


def stop_if_ended() -> None:
    """Cancels the current request if the middleware has ended it. Hooks call this before each endpoint."""
    if (request := current_request()) and not request.may_go_on():
        raise asyncio.CancelledError  # A framework would log an ordinary exception as a failure.


def answerable_in(error: BaseException | None) -> ErrorWithResponse | None:
    """Returns `error` if it has an HTTP response, and else `None`.

    For a group that holds only such errors, it returns the one with the highest status. `NotMine` is chosen only if
    there is no other, because its response promises that nothing ran.
    """
    if not isinstance(error, BaseExceptionGroup):
        return error if isinstance(error, ErrorWithResponse) else None

    found = [it for it in map(answerable_in, error.exceptions) if it is not None]
    if len(found) < len(error.exceptions):
        return None
    return max(found, key=lambda it: 0 if isinstance(it, NotMine) else it.status)
