"""Follows logs and outputs, and watches states, from any process.

New entries and states come by long polling: the object's owner holds a request back until it has something new. A
process may have thousands of followers of one log, so they share a feed. The feed sends one request for all followers
that are at the same cursor, and decodes the answer, a page, once. The watchers of one state share a feed too.
"""

from __future__ import annotations

import asyncio
import logging
from base64 import b64decode
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Iterator
from contextlib import AbstractContextManager, aclosing, contextmanager
from contextvars import Context
from dataclasses import dataclass
from typing import Any, Generic, NamedTuple, Protocol, Self, TypeVar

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

# After an error with one of these codes, a follower that has begun pauses and asks again.
TEMPORARY = ("UNREACHABLE", "STORE_UNAVAILABLE", "OVERLOADED", "OUTCOME_UNKNOWN")
PAUSE_S = 0.2
# A shared request removes its cancelled waiters only once it has at least this many waiters in all.
MIN_PRUNED = 1024
MAX_CURSOR_BYTES = 128
# How much a feed keeps of its last answers, for followers that are a little behind.
KEPT_PAGES = 32
KEPT_BYTES = 4 * 1024 * 1024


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
    """Uses the feed `name`, and makes it if necessary. The feed is closed when its last user leaves."""
    requests.check_loop()
    if name not in requests.feeds:
        requests.feeds[name] = make()
    feed: F = requests.feeds[name]

    feed.users += 1
    try:
        yield feed
    finally:
        feed.users -= 1
        if not feed.users:
            del requests.feeds[name]
            feed.close()


def _start(work: Coroutine[Any, Any, R]) -> asyncio.Task[R]:
    """Starts shared work in an empty context, so that it belongs to none of the callers that share it."""
    return start_task(work, context=Context())


async def _ask_until_answered(requests: Requests, line: Message) -> Message:
    """Asks until the owner answers, or the process stops."""
    while True:
        answer = await requests.exchange(dict(line))
        if answer.get("code") not in TEMPORARY:
            return answer
        log.debug("a follower of %s %r waits for its owner: %s", line["kind"], line["key"], answer["message"])
        await asyncio.sleep(PAUSE_S)


class Source:
    """A log that is followed. `line` asks for its entries."""

    shares_first_read = True

    def __init__(self, line: Message, named: Named) -> None:
        self.line = line
        self.named = named

    def feed_name(self) -> tuple[object, ...]:
        return self.line["kind"], self.line["key"], self.named.name, self.named.values, self.named.migrate

    def decode(self, cursor: str, number: int, text: str) -> object:
        """What a follower yields for an entry."""
        return Cursor(cursor), self.named.decode(number, text)

    def ends_with(self, entry: object) -> bool:
        """Whether `entry` is the last that the source will ever have."""
        return False


@dataclass(slots=True)
class Page:
    """An answer with its entries decoded. If one could not be decoded, followers get `failure` after the others."""

    answer: Message
    entries: list[Any]
    failure: ObjectError | None
    bytes: int
    is_last: bool = False
    # The number of the log's newest entry, read after this page. Only a first read that asks for it has it.
    newest: int = 0

    @classmethod
    def of(cls, answer: Message, source: Source) -> Self:
        listed = answer.pop("entries", ())
        page = cls(answer, [], None, sum(len(text) for _, _, text in listed))
        try:
            for cursor, number, text in listed:
                page.entries.append(source.decode(cursor, number, text))
        except ObjectError as error:
            page.failure = error
        page.is_last = bool(page.entries) and source.ends_with(page.entries[-1])
        return page

    @property
    def is_empty(self) -> bool:
        """Whether the owner has answered that there is no entry."""
        return self.answer["type"] == "appended" and not self.entries and self.failure is None


@dataclass(frozen=True)
class LogPage(Generic[V]):
    """What `RemoteLog.follow_pages` yields: the next entries of a log."""

    entries: list[tuple[Cursor, V]]
    """The entries with their cursors, as `follow` yields them. The first page may have none, and so may the first that
    is `caught_up`."""
    cursor: Cursor
    """Where to go on after this page."""
    caught_up: bool
    """Whether the follower now has every entry that was committed before it began. Once true, it stays true."""


class SharedRequest:
    """A request that several followers wait for.

    The pacer wakes the followers a few at a time. Cancelling a follower does not cancel the request.
    """

    def __init__(self, work: Coroutine[Any, Any, Page], pacer: Pacer) -> None:
        self.task = _start(work)
        self._pacer = pacer
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._prune_at = MIN_PRUNED
        self.task.add_done_callback(lambda _: pacer.admit(self._waiting))

    def wait(self) -> Awaitable[None]:
        """Waits for the answer, and then until the pacer lets the follower run."""
        if self.task.done():
            return self._pacer.wait()
        if len(self._waiting) >= self._prune_at:
            # Followers come and go while a log is quiet, so remove the cancelled ones.
            self._waiting = deque(it for it in self._waiting if not it.done())
            self._prune_at = max(2 * len(self._waiting), MIN_PRUNED)
        return self._pacer.wait_in(self._waiting)

    async def page(self) -> Page:
        await self.wait()
        return self.task.result()


class Wanted(NamedTuple):
    """The entries after `cursor`. If the request `waits`, it is answered only once there are some."""

    cursor: str
    waits: bool


class LogFeed:
    """The requests for one log.

    Followers at the same cursor share a request. A follower that is behind the others reads its own pages.
    """

    def __init__(self, requests: Requests, source: Source) -> None:
        self._requests = requests
        self._source = source
        self.users = 0
        # The first reads that a further follower may join, by what they ask for.
        self._first: dict[object, SharedRequest] = {}
        # The tasks of all first reads that are under way.
        self._first_tasks: set[asyncio.Task[Page]] = set()
        # The requests for the entries after each cursor.
        self._next: dict[Wanted, SharedRequest] = {}
        # The requests in `_next` whose answer has come, each with the answer's size. The oldest is first.
        self._kept: dict[Wanted, int] = {}

    def first(self, after: str | None, last: int | None, *, with_newest: bool) -> SharedRequest:
        source = self._source
        start = (after, last, with_newest) if source.shares_first_read else object()

        async def read() -> Page:
            try:
                answer = await self._requests.exchange(source.line | {"cursor": after, "last": last})
            finally:
                del self._first[start]

            # No follower can join this read any more. So the newest entry is read after each of them has begun.
            page = Page.of(answer, source)
            if with_newest and answer["type"] == "appended":
                return await self._with_newest(page)
            return page

        if start not in self._first:
            shared = self._first[start] = SharedRequest(read(), self._requests.pacer)
            self._first_tasks.add(shared.task)
            shared.task.add_done_callback(self._first_tasks.discard)
        return self._first[start]

    async def _with_newest(self, page: Page) -> Page:
        """Adds the number of the log's newest entry to `page`. If that read fails, the result has its error instead."""
        line = self._source.line | {"type": "page", "limit": 1, "reverse": True, "keys_only": True}
        answer = await self._requests.exchange(line)
        if answer["type"] != "entries":
            return Page.of(answer, self._source)

        if answer["entries"]:
            page.newest, _ = answer["entries"][0]
        return page

    def next(self, wanted: Wanted) -> SharedRequest:
        if wanted not in self._next:
            self._next[wanted] = SharedRequest(self._read_next(wanted), self._requests.pacer)
        return self._next[wanted]

    async def stored_after(self, cursor: str) -> Page:
        """Reads on without waiting for an append. The page is empty only if the log had no more during this call."""
        wanted = Wanted(cursor, waits=False)
        page = await self.next(wanted).page()
        if page.is_empty:
            # That request may be another follower's, from before this one began. The next one cannot be.
            page = await self.next(wanted).page()
        return page

    async def _read_next(self, wanted: Wanted) -> Page:
        cursor = wanted.cursor
        line = self._source.line | {"cursor": cursor, "wait": wanted.waits}
        while True:
            answer = await _ask_until_answered(self._requests, line)
            if not wanted.waits or answer.get("cursor") != cursor or answer.get("entries"):
                break
        page = Page.of(answer, self._source)

        # Some pages must not be kept for later followers. An empty log has the same cursor again after its object is
        # deleted and made anew. And the end of an output is not final, since an operator may retry the task.
        if answer["type"] != "appended" or Cursor(cursor).number == 0 or page.is_last or page.is_empty:
            del self._next[wanted]
            return page

        self._kept[wanted] = page.bytes
        while len(self._kept) > KEPT_PAGES or (len(self._kept) > 1 and sum(self._kept.values()) > KEPT_BYTES):
            oldest = next(iter(self._kept))
            del self._kept[oldest], self._next[oldest]
        return page

    def close(self) -> None:
        for task in self._first_tasks:
            task.cancel()
        for shared in self._next.values():
            shared.task.cancel()


class Following:
    """The state of one `Reader`. It uses a feed only while it reads, so a reader that is never iterated keeps none."""

    def __init__(
        self,
        requests: Requests,
        source: Source,
        *,
        after: str | None,
        last: int | None,
        raise_on_stop: bool,
        by_page: bool = False,
    ) -> None:
        """With `by_page`, the reader gets a `LogPage` at a time, and otherwise an entry."""
        self._requests = requests
        self._source = source
        self._after = after
        self._last = last
        self._raise_on_stop = raise_on_stop
        self._by_page = by_page
        # The first request, if `check` has had its answer and `read` has not begun.
        self._first: SharedRequest | None = None
        self._has_begun = False
        # The number of the entry at which a reader of pages catches up. It is `None` once it has, and for other readers.
        self._goal: int | None = None

    def _feed(self) -> AbstractContextManager[LogFeed]:
        return _shared(self._requests, self._source.feed_name(), lambda: LogFeed(self._requests, self._source))

    def _checked(self, answer: Message) -> Message:
        if answer is ENDED and self._raise_on_stop:
            raise noted(NotRun("UNREACHABLE", "this process is stopping; go on from the cursor in another"))
        return checked(answer)

    async def check(self) -> None:
        """Makes the first read early, so that a bad cursor raises an error before the iteration begins."""
        if self._first is None and not self._has_begun:
            with self._feed() as feed:
                shared = feed.first(self._after, self._last, with_newest=self._by_page)
                await shared.wait()
            self._checked(shared.task.result().answer)
            self._first = shared

    def read(self) -> AsyncGenerator[Any, None]:
        return self._log_pages() if self._by_page else self._entries()

    async def _entries(self) -> AsyncGenerator[Any, None]:
        async with aclosing(self._pages()) as pages:
            async for page in pages:
                for at, entry in enumerate(page.entries):
                    if at > 0:
                        await self._requests.pacer.wait()
                    yield entry

    async def _log_pages(self) -> AsyncGenerator[LogPage[Any], None]:
        was_caught_up: bool | None = None
        async with aclosing(self._pages()) as pages:
            async for page in pages:
                # Go by the last entry. If a later one could not be decoded, the answer's cursor lies beyond that one.
                if page.entries:
                    cursor, _ = page.entries[-1]
                elif page.is_empty:
                    cursor = Cursor(page.answer["cursor"])
                else:
                    continue

                if self._goal is not None and cursor.number >= self._goal:
                    self._goal = None
                caught_up = self._goal is None
                if page.entries or caught_up != was_caught_up:
                    yield LogPage(list(page.entries), cursor, caught_up)
                was_caught_up = caught_up

    async def _pages(self) -> AsyncGenerator[Page, None]:
        """Yields each answer. If a page has a `failure`, that is raised after it."""
        with self._feed() as feed:
            shared = self._first or feed.first(self._after, self._last, with_newest=self._by_page)
            self._first = None
            self._has_begun = True

            page = await shared.page()
            if self._by_page:
                self._goal = page.newest

            while self._checked(page.answer) is not ENDED:
                yield page

                if page.failure is not None:
                    raise noted(ObjectError(page.failure.code, page.failure.message))
                if page.is_last:
                    return

                cursor = page.answer["cursor"]
                if self._goal is None:
                    page = await feed.next(Wanted(cursor, waits=True)).page()
                else:
                    # The goal's entry may have been deleted, so the end of the log counts as the goal too.
                    page = await feed.stored_after(cursor)
                    if page.is_empty:
                        self._goal = None


class Reader(AsyncGenerator[E, None]):
    """An asynchronous generator that makes its first read when it is awaited."""

    def __init__(self, following: Following) -> None:
        self._following = following
        self._entries: AsyncGenerator[E, None] = following.read()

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

    You may `await` it before you iterate, which returns the same generator. Awaiting makes the first read, so a bad or
    lost cursor raises an error before you have begun a response. It does not wait for an entry.
    """


class PageFollower(Reader[LogPage[V]]):
    """What `RemoteLog.follow_pages` returns: an asynchronous generator of pages. You may `await` it as a `Follower`."""


def checked_cursor(after: str | None) -> str | None:
    """Checks a cursor from the service. An empty string counts as no cursor."""
    if after is None or after == "":
        return None
    check_argument("after", after, MAX_CURSOR_BYTES)
    return after


def state_in(answer: Message) -> Encoded | None:
    """The encoded state in the answer to a `read`, or `None` if the object has no row."""
    packed = checked(answer).get("bytes")
    return answer.get("json") if packed is None else b64decode(packed)


class StateFeed:
    """Polls one object's state, and keeps the latest answer. It stops after an answer that is not a state."""

    def __init__(self, requests: Requests, line: Message) -> None:
        self.users = 0
        self.changes = Changes()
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
            answer = await _ask_until_answered(requests, line | {"seen": answer["tag"]})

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
