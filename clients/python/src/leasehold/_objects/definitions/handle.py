"""The service's handle to the objects of one kind."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractAsyncContextManager, closing
from datetime import datetime
from typing import Generic, TypeVar

from ..._core.caller import noted
from ..._core.channel import Message
from ..caller.calls import before_sending
from ..caller.remote import RemoteObject
from ..caller.requests import DEFAULT_TIMEOUT_S, Binding, timeout_ms
from ..errors import ObjectError
from ..owner.access import Access, ShardLeft
from ..owner.cache import Cached
from ..owner.opening import TurnContext
from ..owner.turn import Turn
from ..ranges import MAX_PAGE, check_number
from ..scheduler import note_activity
from .definition import MAX_KEY_BYTES, Definition, check_key, time_at

log = logging.getLogger("leasehold")

T = TypeVar("T")
V = TypeVar("V")

# After a load that failed with a TEMPORARY code, a watcher pauses this long and loads again.
RELOAD_PAUSE_S = 0.2
TEMPORARY = ("STORE_UNAVAILABLE", "OVERLOADED", "OUTCOME_UNKNOWN")


class Objects(Generic[T]):
    """The objects of one kind, each with a state `T`. `Shards.objects` makes it. Use it on the shards' event loop.

    A key has 1 to 1,024 bytes of UTF-8, without NUL. Calls raise `NotMine` if its shard is not served here, and
    `ObjectError` for the other failures.
    """

    def __init__(self, runtime: Binding, kind: Definition) -> None:
        self._runtime = runtime
        self._kind = kind

    def open(self, key: str, *, idempotency_key: str | None = None) -> AbstractAsyncContextManager[Turn[T], None]:
        """A turn, for `async with`. The turns of a key run one at a time, in order of arrival, and cannot be nested.

        Leaving the block commits, and returns when the change is durable. If the block raises, nothing is stored. The
        block is cancelled when half the grace of a hand-over has passed, or when the shard is lost.

        Args:
            key: The object's key.
            idempotency_key: Keeps the turn's `result` for a day. A later turn with the same key has `repeated` set. 1
                to 256 bytes.
        """
        return TurnContext(self._runtime.store, self._kind, key, idempotency_key)

    async def read(self, key: str) -> T:
        """A copy of the committed state, or the initial one if there is no row.

        It waits for a commit of the object that is under way, but not for a turn whose block is still running.
        """
        store = self._runtime.store
        note_activity()
        try:
            if isinstance(key, str) and (cached := store.cache.get_if_readable(self._kind, key)):
                return self._serve(cached)

            await store.wait_after_stall()
            with closing(self._access(key)) as access:
                await access.wait_for_commit()
                if not access.cached.loaded:
                    await access.load()
                return self._serve(access.cached)
        except ShardLeft:
            raise await store.refusal(key) from None
        except ObjectError as error:
            noted(error)
            raise

    def watch(self, key: str, *, shared: bool = False) -> AsyncGenerator[T, None]:
        """Yields a copy of the state now and after each commit. A slow reader skips states.

        It ends when the shard begins to leave. After its first state, it waits through an outage of the database.

        Args:
            key: The object's key.
            shared: Decodes each state once, for all watchers that ask for this. They must not change it.
        """
        return self._watch(key, Cached.decode_shared if shared else Cached.decode)

    def watch_encoded(self, key: str) -> AsyncGenerator[str | bytes, None]:
        """Like `watch`, and yields each state as it is stored: JSON text, or the bytes of a codec."""
        return self._watch(key, Cached.encoded)

    async def _watch(self, key: str, view: Callable[[Cached], V]) -> AsyncGenerator[V, None]:
        # The version and the data of the state that was yielded last.
        seen = None
        pacer = self._runtime.store.pacer
        try:
            await self._runtime.store.wait_after_stall()
            with closing(self._access(key)) as access:
                cached = access.cached
                if not cached.loaded:
                    await access.load()

                while True:
                    if not cached.loaded:
                        await _reload(access)
                    elif seen == (cached.version, cached.data):
                        await access.listen()
                    else:
                        await pacer.wait()
                        await access.assignment.confirm()
                        access.check()
                        if cached.loaded:
                            seen = (cached.version, cached.data)
                            # After its first state, a watcher ends as soon as a hand-over begins.
                            access.stays = False
                            yield view(cached)
                            await access.assignment.confirm()
                            access.check()
        except ShardLeft:
            if seen is None:
                raise await self._runtime.store.refusal(key) from None
        except ObjectError as error:
            noted(error)
            raise

    def at(self, key: str) -> RemoteObject[T]:
        """One object, wherever it is: to read, watch, follow or call it from any process."""
        return RemoteObject(lambda: self._runtime.requests, self._kind, key)

    async def keys(
        self, *, after: str | None = None, limit: int = 100, timeout: float = DEFAULT_TIMEOUT_S
    ) -> list[str]:
        """A page of the keys that have a row, in the order of their bytes, from any process. Raises `NotRun`.

        Args:
            after: Only keys above this one: the last of the page before.
            limit: The most keys, 1 to 1,000. A shorter page is the last.
            timeout: For how many seconds it waits for an answer.
        """
        return list((await self._runtime.requests.ask(self._keys_line(after, limit, timeout)))["keys"])

    def keys_blocking(
        self, *, after: str | None = None, limit: int = 100, timeout: float = DEFAULT_TIMEOUT_S
    ) -> list[str]:
        """Like `keys`, for a thread or other code without an event loop.

        Args:
            after: Only keys above this one: the last of the page before.
            limit: The most keys, 1 to 1,000. A shorter page is the last.
            timeout: For how many seconds it waits for an answer.
        """
        return list(self._runtime.requests.ask_blocking(self._keys_line(after, limit, timeout))["keys"])

    def _keys_line(self, after: str | None, limit: int, timeout: float) -> Message:
        line: Message = {"type": "keys", "kind": self._kind.name, "limit": limit, "timeout_ms": timeout_ms(timeout)}
        with before_sending():
            check_number("limit", limit, 1, MAX_PAGE)
            if after not in (None, ""):
                check_key("after", after, MAX_KEY_BYTES)
                line["after"] = after
        return line

    def now(self) -> datetime:
        """The time that alarms and timers go by, in UTC. In the testkit, only `advance` moves it."""
        return time_at(self._runtime.store.unix_ms())

    def _access(self, key: str) -> Access:
        store = self._runtime.store
        assignment, is_held = store.admit(key)
        return Access(store, assignment, self._kind, key, is_held)

    def _serve(self, cached: Cached) -> T:
        cached.shard.assignment.count_call()
        state: T = cached.decode()
        return state

    def __repr__(self) -> str:
        return f"<Objects of kind {self._kind.name}>"


async def _reload(watcher: Access) -> None:
    """Loads the object. After a temporary failure it only pauses, so that the watcher tries again."""
    try:
        await watcher.load()
    except ObjectError as error:
        if error.code not in TEMPORARY:
            raise
        log.debug("a watcher waits for the database: %s", error)
        pause = asyncio.get_running_loop().call_later(RELOAD_PAUSE_S, watcher.wake)
        try:
            await watcher.wait()
        finally:
            pause.cancel()
