"""The callbacks that a service implements."""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from ._core.errors import InvalidOption, Lost

if TYPE_CHECKING:
    from ._lease import Lease

S = TypeVar("S")


class Handler(ABC, Generic[S]):
    """What your service does when a shard comes or goes. `S` is what you keep in memory for one shard.

    An `async def` callback runs on the event loop and must not block it. A plain `def` runs in a thread of its own,
    which cannot be cancelled. Callbacks of different shards run concurrently.

    An assignment that you did not refuse ends either when `on_revoked` returns or with one call of `on_lost`.
    """

    @abstractmethod
    def on_assigned(self, lease: Lease) -> Awaitable[S] | S:
        """The shard is yours: record the epoch in your storage, then load and return the state.

        It is cancelled if the shard moves or is lost. If it raises, the shard is refused, with the exception's text as
        the reason. Raise `Fenced` if storage has recorded a higher epoch.
        """

    @abstractmethod
    def on_lost(self, lease: Lease, why: Lost) -> Awaitable[None] | None:
        """The shard is gone and may have another owner: stop its work, and do not flush. Calls may still run."""

    def on_revoked(self, lease: Lease, state: S) -> Awaitable[None] | None:
        """The shard is about to move: flush. No call or spawned task is running. A loss cancels this."""
        return None

    def on_prepare(self, shard: int) -> Awaitable[S] | S:
        """The shard is coming, and its owner still serves it: load it read-only. An exception calls the move off."""
        raise NotImplementedError("the handler has no on_prepare")

    def on_promoted(self, lease: Lease, state: S) -> Awaitable[S] | S:
        """Replaces `on_assigned` for a prepared shard: record the epoch, and *then* catch up. `state` is stale."""
        return self.on_assigned(lease)

    def load(self, state: S) -> int:
        """How many things the shard has in memory, for `status`. It is called on the event loop every second."""
        return 0


class NoHandler(Handler[None]):
    """The handler of a service that keeps nothing for a shard as a whole."""

    async def on_assigned(self, lease: Lease) -> None:
        return None

    async def on_lost(self, lease: Lease, why: Lost) -> None:
        return None


def callback(handler: object, name: str) -> Callable[..., Any] | None:
    """The handler's own method `name`, or `None` if it has only the default. It need not inherit from `Handler`."""
    found = getattr(handler, name, None)
    if getattr(found, "__func__", None) is getattr(Handler, name):
        return None
    return found


def checked_handler(handler: Handler[Any] | None) -> Handler[Any]:
    """Raises `InvalidOption` unless `handler` has the required callbacks, or is `None`."""
    if handler is None:
        return NoHandler()
    if isinstance(handler, type):
        raise InvalidOption(f"handler must be an instance: write {handler.__name__}()")
    for name in ("on_assigned", "on_lost"):
        if not callable(callback(handler, name)):
            raise InvalidOption(f"handler has no method {name}")
    if inspect.iscoroutinefunction(callback(handler, "load")):
        raise InvalidOption("handler.load must be a plain def")
    return handler
