"""One request as a caller. The middleware needs it to decide whether a refusal is true."""

import asyncio
from collections.abc import Callable

from .._core.caller import Caller, Latest, current
from .._core.clock import now
from .._core.interface import Membership
from .._core.not_mine import NotMine
from .._core.responses import ErrorWithResponse

# How long the leftover tasks of a refused request may enter nothing. It has an end, because a task that lives as long
# as the process may have been started by that request.
BARRED_S = 10.0


def _always() -> bool:
    return True


class Request(Caller):
    def __init__(self, membership: Membership) -> None:
        super().__init__()
        self._membership, self._began = membership, now()
        self.is_from_gateway = False
        # It turns false when the middleware has ended the request.
        self.may_go_on: Callable[[], bool] = _always
        # An error of ours that the application did not catch, and that its framework turned into a 500.
        self.uncaught: ErrorWithResponse | None = None

    def try_refuse(self, shard: int) -> bool:
        """F1: returns whether a refusal of `shard` may promise that nothing ran. If so, later entries are barred."""
        # Set before `entered` is read. A thread that enters does the reverse, so one sees the other.
        self.barred_until = now() + BARRED_S
        if self.entered or self._last_possible_entry(shard) >= self._began:
            self.barred_until = 0.0
        return bool(self.barred_until)

    def _last_possible_entry(self, shard: int) -> float:
        """The time of the last entry that work outside this request's context may have made for it."""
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
    """F5: called before an endpoint, so that none begins once the middleware has ended its request."""
    if (request := current_request()) and not request.may_go_on():
        raise asyncio.CancelledError  # A framework would log an ordinary exception as a failure.


def answerable_in(error: BaseException | None) -> ErrorWithResponse | None:
    """`error` if it has an HTTP response. Of a group that holds only such errors, the one that promises least."""
    if not isinstance(error, BaseExceptionGroup):
        return error if isinstance(error, ErrorWithResponse) else None
    found = [it for it in map(answerable_in, error.exceptions) if it is not None]
    if len(found) < len(error.exceptions):
        return None
    return max(found, key=lambda it: 0 if isinstance(it, NotMine) else it.status)
