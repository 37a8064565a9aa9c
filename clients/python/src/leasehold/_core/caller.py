"""What one caller, such as a request, has entered. A refusal may say that nothing ran only if that is nothing."""

from contextvars import Context, ContextVar, copy_context
from typing import TypeVar

from .clock import now
from .interface import HeldShard
from .not_mine import NotMine
from .responses import ErrorWithResponse

E = TypeVar("E", bound=BaseException)


class Latest:
    """When this process last admitted a call and last refused one, in whatever context."""

    entry = refusal = 0.0
    # When a request, a call, a block or a read last came that was no background work.
    caller = 0.0


class Caller:
    """Its tasks and threads share it through `current`. It may enter again what it holds, also in a hand-over."""

    def __init__(self) -> None:
        self.entered = False
        self.held: list[HeldShard] = []
        self.new_key_shards: set[int] = set()
        # Whether `NotMine` was raised in it; and whether that or another error with a response was.
        self.saw_refusal = self.saw_error = False
        # Until this time it may enter nothing, because it was refused and may be repeated elsewhere.
        self.barred_until = 0.0


current: ContextVar[Caller | None] = ContextVar("leasehold.caller", default=None)


def without_caller() -> Context:
    """A copy of this context for work that belongs to no caller, though one may have caused it."""
    context = copy_context()
    context.run(current.set, None)
    return context


def noted(error: E) -> E:
    """Tells the current caller that `error` is about to be raised in it."""
    if isinstance(error, NotMine):
        Latest.refusal = now()
    if caller := current.get():
        caller.saw_refusal |= isinstance(error, NotMine)
        caller.saw_error |= isinstance(error, ErrorWithResponse)
    return error
