"""M7: the followers of a log or an output, or the watchers of a state, share one request to its owner."""

from __future__ import annotations

import asyncio
import logging
from base64 import b64decode
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import Context
from dataclasses import dataclass
from typing import Any, Protocol, Self, TypeVar

from ..._core.caller import noted
from ..._core.channel import Message
from ..._core.scope import Changes
from ..._core.tasks import start_task
from ..definitions.definition import Encoded
from ..errors import NotRun, ObjectError
from ..pacer import Pacer
from ..ranges import Named
from .calls import check_argument
from .requests import ENDED, Requests, checked

log = logging.getLogger("leasehold")

# After these, a follower that has begun asks again, after a pause.
TEMPORARY = ("UNREACHABLE", "STORE_UNAVAILABLE", "OVERLOADED", "OUTCOME_UNKNOWN")
PAUSE_S = 0.2
MIN_PRUNED = 1024
MAX_CURSOR_BYTES = 128
# What a feed keeps of its last answers, for followers that are a little behind.
KEPT_PAGES, KEPT_BYTES = 32, 4 * 1024 * 1024


class Cursor(str):
    """How far a follower has come. Store it or send it as text, and give it to `follow` to go on from there."""

    __slots__ = ()

    @property
    def number(self) -> int:
        """The number of its entry."""
        return int(self.partition("-")[0])


class Feed(Protocol):
    users: int

    def close(self) -> None: ...


E = TypeVar("E")
F = TypeVar("F", bound=Feed)
R = TypeVar("R")
V = TypeVar("V")


@contextmanager
def _shared(requests: Requests, name: tuple[object, ...], make: Callable[[], F]) -> Iterator[F]:
    """The feed of that name, which ends with its last user."""
    requests.check_loop()
    feed: F = requests.feeds.get(name) or requests.feeds.setdefault(name, make())
    feed.users += 1
    try:
        yield feed
    finally:
        feed.users -= 1
        if not feed.users:
            del requests.feeds[name]
            feed.close()


def _start(work: Coroutine[Any, Any, R]) -> asyncio.Task[R]:
    """Shared work belongs to no request."""
    return start_task(work, context=Context())


async def _insist(requests: Requests, line: Message) -> Message:
    """Asks until the owner answers, or the process stops."""
    while (answer := await requests.exchange(dict(line))).get("code") in TEMPORARY:
        log.debug("a follower of %s %r waits for its owner: %s", line["kind"], line["key"], answer["message"])
        await asyncio.sleep(PAUSE_S)
    return answer


class Source:
    """A log that is followed. `line` asks for its entries."""

    shares_first_read = True

    def __init__(self, line: Message, named: Named) -> None:
        self.line, self.named = line, named

    def feed_name(self) -> tuple[object, ...]:
        return self.line["kind"], self.line["key"], self.named.name, self.named.values, self.named.migrate

    def decode(self, cursor: str, number: int, text: str) -> object:
        """What a follower yields for an entry."""
        return Cursor(cursor), self.named.decode(number, text)

    def ends_with(self, entry: object) -> bool:
        return False


@dataclass(slots=True)
class Page:
    """An answer whose entries are decoded. After them, each follower gets `failure`, if there is one."""

    answer: Message
    entries: list[Any]
    failure: ObjectError | None
    bytes: int
    is_last: bool = False

    @classmethod
    def of(cls, answer: Message, source: Source) -> Self:
        listed = answer.pop("entries", ())
        page = cls(answer, [], None, sum(len(text) for _, _, text in listed))
        try:
            page.entries.extend(source.decode(*entry) for entry in listed)
        except ObjectError as error:
            page.failure = error
        page.is_last = bool(page.entries) and source.ends_with(page.entries[-1])
        return page


class Coming:
    """A request that followers share. They wake through the pacer, and one that is cancelled leaves it running."""

    def __init__(self, work: Coroutine[Any, Any, Page], pacer: Pacer) -> None:
        self.task, self._pacer = _start(work), pacer
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._prune_at = MIN_PRUNED
        self.task.add_done_callback(lambda _: pacer.admit(self._waiting))

    def wait(self) -> Awaitable[None]:
        """Also until the follower may run."""
        if self.task.done():
            return self._pacer.wait()
        if len(self._waiting) >= self._prune_at:
            # Followers come and go while a log is quiet.
            self._waiting = deque(it for it in self._waiting if not it.done())
            self._prune_at = max(2 * len(self._waiting), MIN_PRUNED)
        return self._pacer.wait_in(self._waiting)


class LogFeed:
    """Followers that have come equally far share a request. One that is behind reads pages of its own."""

    def __init__(self, requests: Requests, source: Source) -> None:
        self._requests, self._source, self.users = requests, source, 0
        self._first: dict[object, Coming] = {}
        self._next: dict[str, Coming] = {}
        # The cursors in `_next` that have their answer, the oldest first, with its size.
        self._kept: dict[str, int] = {}

    def first(self, after: str | None, last: int | None) -> Coming:
        source = self._source
        start = (after, last) if source.shares_first_read else object()

        async def read() -> Page:
            try:
                return Page.of(await self._requests.exchange(source.line | {"cursor": after, "last": last}), source)
            finally:
                del self._first[start]

        if start not in self._first:
            self._first[start] = Coming(read(), self._requests.pacer)
        return self._first[start]

    def next(self, cursor: str) -> Coming:
        if cursor not in self._next:
            self._next[cursor] = Coming(self._wait_for_entries(cursor), self._requests.pacer)
        return self._next[cursor]

    async def _wait_for_entries(self, cursor: str) -> Page:
        line = self._source.line | {"cursor": cursor, "wait": True}
        while (answer := await _insist(self._requests, line)).get("cursor") == cursor and not answer.get("entries"):
            pass
        page = Page.of(answer, self._source)
        # An object without entries has the same cursor in each of its lives, so what followed that must not be kept.
        # Nor must the end of an output, since an operator may retry its task.
        if answer["type"] != "appended" or Cursor(cursor).number == 0 or page.is_last:
            del self._next[cursor]
            return page
        self._kept[cursor] = page.bytes
        while len(self._kept) > KEPT_PAGES or len(self._kept) > 1 and sum(self._kept.values()) > KEPT_BYTES:
            oldest = next(iter(self._kept))
            del self._kept[oldest], self._next[oldest]
        return page

    def close(self) -> None:
        for coming in (*self._first.values(), *self._next.values()):
            coming.task.cancel()


class Following:
    """What stands behind a `Reader`. It shares a feed only while it reads, so one that is never iterated holds none."""

    def __init__(
        self, requests: Requests, source: Source, start: tuple[str | None, int | None], *, raise_on_stop: bool
    ) -> None:
        self._requests, self._source, self._start, self._raise_on_stop = requests, source, start, raise_on_stop
        # The first request, if `check` has had its answer and `entries` has not begun.
        self._first: Coming | None = None
        self._has_begun = False

    def _feed(self) -> AbstractContextManager[LogFeed]:
        return _shared(self._requests, self._source.feed_name(), lambda: LogFeed(self._requests, self._source))

    def _checked(self, answer: Message) -> Message:
        if answer is ENDED and self._raise_on_stop:
            raise noted(NotRun("UNREACHABLE", "this process is stopping; go on from the cursor in another"))
        return checked(answer)

    async def check(self) -> None:
        if self._first is None and not self._has_begun:
            with self._feed() as feed:
                coming = feed.first(*self._start)
                await coming.wait()
            self._checked(coming.task.result().answer)
            self._first = coming

    async def entries(self) -> AsyncGenerator[Any, None]:
        with self._feed() as feed:
            coming = self._first or feed.first(*self._start)
            self._first, self._has_begun = None, True
            while True:
                await coming.wait()
                page = coming.task.result()
                if self._checked(page.answer) is ENDED:
                    return
                for at, entry in enumerate(page.entries):
                    if at:
                        await self._requests.pacer.wait()
                    yield entry
                if page.failure is not None:
                    raise noted(ObjectError(page.failure.code, page.failure.message))
                if page.is_last:
                    return
                coming = feed.next(page.answer["cursor"])


class Reader(AsyncGenerator[E, None]):
    """An asynchronous generator that makes its first read when it is awaited."""

    def __init__(self, following: Following) -> None:
        self._following = following
        self._entries: AsyncGenerator[E, None] = following.entries()

    def __await__(self) -> Generator[Any, None, Self]:
        yield from self._following.check().__await__()
        return self

    def __anext__(self) -> Coroutine[Any, Any, E]:
        return self._entries.__anext__()

    def asend(self, value: None, /) -> Coroutine[Any, Any, E]:
        """Gives the next entry, as `anext` does.

        Args:
            value: Always `None`.
        """
        return self._entries.asend(value)

    def athrow(self, /, *error: Any) -> Coroutine[Any, Any, E]:
        """Raises an exception in the generator, which ends it.

        Args:
            *error: The exception, as for any asynchronous generator.
        """
        return self._entries.athrow(*error)

    def aclose(self) -> Coroutine[Any, Any, None]:
        """Stops following."""
        return self._entries.aclose()


class Follower(Reader[tuple[Cursor, V]]):
    """What `RemoteLog.follow` returns: an asynchronous generator of cursors and entries.

    You may `await` it first, which returns it. That makes its first read, and so raises for a bad or lost cursor before
    a response has begun. It does not wait for an entry.
    """


def checked_cursor(after: str | None) -> str | None:
    """An empty text is no cursor."""
    if after is None or after == "":
        return None
    check_argument("after", after, MAX_CURSOR_BYTES)
    return after


def state_in(answer: Message) -> Encoded | None:
    packed = checked(answer).get("bytes")
    return answer.get("json") if packed is None else b64decode(packed)


class StateFeed:
    """Keeps the owner's latest answer. Anything but a state is the last one."""

    def __init__(self, requests: Requests, line: Message) -> None:
        self.users, self.changes = 0, Changes()
        self.latest: Message | None = None
        self._task = _start(self._run(requests, line))

    async def _run(self, requests: Requests, line: Message) -> None:
        answer = await requests.exchange(dict(line))
        while True:
            if self.latest is None or answer.get("tag") != self.latest["tag"]:
                self.latest = answer
                self.changes.notify()
            if answer["type"] != "state":
                return
            answer = await _insist(requests, line | {"seen": answer["tag"]})

    def close(self) -> None:
        self._task.cancel()


async def watch(requests: Requests, line: Message, decode: Callable[[Encoded | None], R]) -> AsyncGenerator[R, None]:
    with _shared(requests, (line["kind"], line["key"]), lambda: StateFeed(requests, line)) as feed:
        seen = None

        def has_news() -> bool:
            return feed.latest is not seen

        while True:
            await feed.changes.until(has_news)
            await requests.pacer.wait()
            seen = feed.latest
            if seen is None or seen is ENDED:
                return
            yield decode(state_in(seen))
