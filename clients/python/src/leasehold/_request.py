"""What one request has entered. The middleware needs it to decide whether a refusal is true."""

from __future__ import annotations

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


class Request:
    """Tasks and threads of the request share it through `current`."""

    def __init__(self, member: Member) -> None:
        self._member, self._began = member, now()
        self.entered = False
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
        # A thread without a context may have worked for this request, all the more if the refusal came from one.
        times = self._member.untracked_entries
        untracked = times.get(shard, 0.0) if self.saw_refusal else max(times.copy().values(), default=0.0)
        if self.entered or untracked >= self._began:
            self.barred_until = 0.0
        return bool(self.barred_until)


current: ContextVar[Request | None] = ContextVar("leasehold.request", default=None)


def outside_request() -> Context:
    """A copy of this context for work that belongs to no request, though one may have caused it."""
    context = copy_context()
    context.run(current.set, None)
    return context


def noted(error: E) -> E:
    """Tells the current request that `error` is about to be raised in it."""
    if request := current.get():
        request.saw_refusal |= isinstance(error, NotMine)
        request.saw_object_error |= isinstance(error, ObjectError)
    return error
