"""What one request has entered. The middleware needs it to decide whether a refusal is true."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context, ContextVar, copy_context
from typing import TYPE_CHECKING, TypeVar

from ._clock import now
from ._not_mine import NotMine
from ._object_errors import ObjectError

if TYPE_CHECKING:
    from ._assignment import Assignment
    from ._member import Member

E = TypeVar("E", bound=BaseException)

# How long the leftover tasks of a refused request may enter nothing. It has an end, because a task that lives as long
# as the process may have been started by that request.
BARRED_S = 10.0


class Latest:
    """When this process last admitted a call and last refused one, in whatever context."""

    entry = refusal = 0.0


class Request:
    """Tasks and threads of the request share it through `current`."""

    def __init__(self, member: Member) -> None:
        self._member, self._began = member, now()
        self.entered = self.is_from_gateway = False
        # It turns false when the middleware has ended the request.
        self.may_go_on: Callable[[], bool] = lambda: True
        self.held: list[Assignment] = []
        self.new_key_shards: set[int] = set()
        self.saw_refusal = self.saw_object_error = False
        self.barred_until = 0.0
        # An error of ours that the application did not catch, and that its framework turned into a 500.
        self.uncaught: NotMine | ObjectError | None = None

    def try_refuse(self, shard: int) -> bool:
        """F1: returns whether a refusal of `shard` may promise that nothing ran. If so, later entries are barred."""
        # Set before `entered` is read. A thread that enters does the reverse, so one sees the other.
        self.barred_until = now() + BARRED_S
        if self.entered or self._last_possible_entry(shard) >= self._began:
            self.barred_until = 0.0
        return bool(self.barred_until)

    def _last_possible_entry(self, shard: int) -> float:
        """The time of the last entry that work outside this request's context may have made for it."""
        in_threads = self._member.untracked_entries
        if self.saw_refusal:
            return in_threads.get(shard, 0.0)
        if Latest.refusal >= self._began:
            # The refusal came from a shared task or thread, which has no context or that of another request.
            return Latest.entry
        return max(in_threads.copy().values(), default=0.0)


current: ContextVar[Request | None] = ContextVar("leasehold.request", default=None)


def outside_request() -> Context:
    """A copy of this context for work that belongs to no request, though one may have caused it."""
    context = copy_context()
    context.run(current.set, None)
    return context


def stop_if_ended() -> None:
    """F5: called before an endpoint, so that none begins once the middleware has ended its request."""
    if (request := current.get()) and not request.may_go_on():
        raise asyncio.CancelledError  # A framework would log an ordinary exception as a failure.


def noted(error: E) -> E:
    """Tells the current request that `error` is about to be raised in it."""
    if isinstance(error, NotMine):
        Latest.refusal = now()
    if request := current.get():
        request.saw_refusal |= isinstance(error, NotMine)
        request.saw_object_error |= isinstance(error, ObjectError)
    return error
