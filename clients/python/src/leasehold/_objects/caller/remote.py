"""One object, as any process sees it. Each read goes to the object's owner, and gives what is committed."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from functools import partial
from typing import Any, Generic, TypeVar, overload

from ..._core.channel import Message
from ..definitions.definition import MAX_KEY_BYTES, Definition, Encoded, check_name
from ..errors import ObjectError
from ..ranges import MAX_NUMBER, MAX_PAGE, Named, check_number, rest_of_range
from ..scheduler import note_activity
from ..updates import reading
from ..updates.format import UPDATES_LOG
from ..values.json import BadValue
from ..values.typed import bounded_json, values_of
from . import feeds
from .calls import Call, bad_argument, before_sending, check_argument, method_line
from .feeds import Follower, Following, PageFollower, Source, checked_cursor
from .requests import DEFAULT_TIMEOUT_S, Requests, timeout_ms

T = TypeVar("T")
P = TypeVar("P", int, str)
V = TypeVar("V")


class RemoteObject(Generic[T]):
    """What `Objects.at` returns. It holds no shard, so a wait continues through a move. Reads raise `NotRun`.

    Each method whose name ends in `_blocking` is for a thread, or other code without an event loop.
    """

    def __init__(self, requests: Callable[[], Requests], kind: Definition, key: str) -> None:
        check_argument("key", key, MAX_KEY_BYTES)
        self._requests = requests
        self._kind = kind
        self._key = key

    async def read(self, *, timeout: float = DEFAULT_TIMEOUT_S) -> T:
        """The committed state, or the initial one if there is no row.

        Args:
            timeout: For how many seconds it waits for the owner.
        """
        return self._decode(feeds.state_in(await self._requests().ask(self._line("read", timeout))))

    def read_blocking(self, *, timeout: float = DEFAULT_TIMEOUT_S) -> T:
        """Like `read`.

        Args:
            timeout: For how many seconds it waits for the owner.
        """
        return self._decode(feeds.state_in(self._requests().ask_blocking(self._line("read", timeout))))

    async def read_cached(self, *, timeout: float = DEFAULT_TIMEOUT_S) -> T:
        """Like `read`, but from the owner's memory, which has every commit but no change made directly with SQL.

        Args:
            timeout: For how many seconds it waits for the owner.
        """
        requests = self._requests()
        line = self._line("read", timeout)
        if requests.cache is not None and (cached := requests.cache.get_if_readable(self._kind, self._key)):
            note_activity()
            cached.shard.assignment.count_call()
            data = cached.data
        else:
            data = feeds.state_in(await requests.ask(line | {"cached": True}))

        try:
            return self._decode(data)
        except ObjectError:  # The cached state cannot be decoded, but its row may have been repaired.
            return await self.read(timeout=timeout)

    def read_cached_blocking(self, *, timeout: float = DEFAULT_TIMEOUT_S) -> T:
        """Like `read_cached`.

        Args:
            timeout: For how many seconds it waits for the owner.
        """
        data = feeds.state_in(self._requests().ask_blocking(self._line("read", timeout) | {"cached": True}))
        try:
            return self._decode(data)
        except ObjectError:  # The cached state cannot be decoded, but its row may have been repaired.
            return self.read_blocking(timeout=timeout)

    def watch(self) -> AsyncGenerator[T, None]:
        """Yields a copy of the state now and after each change, through moves and crashes. A slow reader skips states."""
        return feeds.watch(self._requests(), self._line("read", DEFAULT_TIMEOUT_S), self._decode)

    @overload
    def log(self, name: str, *, migrate: Callable[[Any], object] | None = None) -> RemoteLog[Any]: ...
    @overload
    def log(self, name: str, of: type[V], *, migrate: Callable[[Any], object] | None = None) -> RemoteLog[V]: ...
    def log(self, name: str, of: Any = Any, *, migrate: Callable[[Any], object] | None = None) -> RemoteLog[Any]:
        """One of its logs, whose entries have the type `of`.

        Args:
            name: The log's name.
            of: Such as a dataclass. Default: any JSON value.
            migrate: Gets every entry as JSON before it is decoded, even a new one. It can rename or remove fields.
        """
        with before_sending():
            return RemoteLog(self, Named(self, "log", name, of, migrate))

    @overload
    def map(self, name: str, *, migrate: Callable[[Any], object] | None = None) -> RemoteMap[Any]: ...
    @overload
    def map(self, name: str, of: type[V], *, migrate: Callable[[Any], object] | None = None) -> RemoteMap[V]: ...
    def map(self, name: str, of: Any = Any, *, migrate: Callable[[Any], object] | None = None) -> RemoteMap[Any]:
        """One of its maps, whose entries have the type `of`.

        Args:
            name: The map's name.
            of: Such as a dataclass. Default: any JSON value.
            migrate: Gets every entry as JSON before it is decoded, even a new one. It can rename or remove fields.
        """
        with before_sending():
            return RemoteMap(self, Named(self, "map", name, of, migrate))

    async def call(
        self, method: str, /, *arguments: object, idempotency_key: str | None = None, timeout: float = DEFAULT_TIMEOUT_S
    ) -> Any:
        """Like `Method.call`, for a method that has no definition here. Arguments and result are JSON and bytes.

        Args:
            method: The method's name.
            *arguments: The method's arguments after its turn.
            idempotency_key: Keeps the outcome for a day, as in `Method.call`.
            timeout: For how many seconds it is repeated through moves and crashes.
        """
        return await self._call(method, arguments).with_options(idempotency_key, timeout).run()

    def call_blocking(
        self, method: str, /, *arguments: object, idempotency_key: str | None = None, timeout: float = DEFAULT_TIMEOUT_S
    ) -> Any:
        """Like `call`.

        Args:
            method: The method's name.
            *arguments: The method's arguments after its turn.
            idempotency_key: Keeps the outcome for a day, as in `Method.call`.
            timeout: For how many seconds it is repeated through moves and crashes.
        """
        return self._call(method, arguments).with_options(idempotency_key, timeout).run_blocking()

    async def updates(self, *, timeout: float = DEFAULT_TIMEOUT_S) -> AsyncGenerator[bytes, None]:
        """Yields the stored updates of a `LiveDocument`, in order. It needs no instance.

        They add up to a whole document that is no older than this call. It reads all of them before it yields the first.

        Args:
            timeout: For how many seconds it waits for each page.
        """
        for update in await reading.run(reading.from_anywhere(), partial(self.log(UPDATES_LOG).page, timeout=timeout)):
            yield update

    def updates_blocking(self, *, timeout: float = DEFAULT_TIMEOUT_S) -> list[bytes]:
        """What `updates` yields, as one list.

        Args:
            timeout: For how many seconds it waits for each page.
        """
        page = partial(self.log(UPDATES_LOG).page_blocking, timeout=timeout)
        return reading.run_blocking(reading.from_anywhere(), page)

    def _call(self, method: str, arguments: tuple[object, ...]) -> Call:
        with before_sending():
            check_name("method", method)

        texts: list[str] = []
        for index, argument in enumerate(arguments):
            try:
                texts.append(bounded_json(argument))
            except BadValue as error:
                why = f"{self._kind.name}.{method}: arguments[{index}]{error.path}: {error}"
                raise bad_argument(why, too_large=error.too_large) from error
        line = method_line(self._kind.name, self._key, method, texts)
        return Call(self._requests(), line, results=values_of(Any), refusals=values_of(Any))

    def _line(self, request: str, timeout: float) -> Message:
        return {"type": request, "kind": self._kind.name, "key": self._key, "timeout_ms": timeout_ms(timeout)}

    def _decode(self, data: Encoded | None) -> T:
        state: T = self._kind.decode(self._key, data)
        return state

    def __str__(self) -> str:
        return f"{self._kind.name} {self._key!r}"


class RemoteEntries(Generic[P, V]):
    def __init__(self, of: RemoteObject[Any], named: Named) -> None:
        self._object = of
        self._named = named

    async def get(self, position: P, /, *, timeout: float = DEFAULT_TIMEOUT_S) -> V | None:
        """The entry with this number or key, or `None`."""
        answer = await self._object._requests().ask(self._line(self._only(position), timeout))
        return next((value for _, value in self._decoded(answer)), None)

    def get_blocking(self, position: P, /, *, timeout: float = DEFAULT_TIMEOUT_S) -> V | None:
        """Like `get`."""
        answer = self._object._requests().ask_blocking(self._line(self._only(position), timeout))
        return next((value for _, value in self._decoded(answer)), None)

    async def page(
        self,
        *,
        after: P | None = None,
        before: P | None = None,
        limit: int = 100,
        reverse: bool = False,
        timeout: float = DEFAULT_TIMEOUT_S,
    ) -> list[tuple[P, V]]:
        """Entries in order, each with its number or key.

        A page is cut off at about 4 MiB, so it may have fewer than `limit` entries. Only an empty page marks the end.

        Args:
            after: Only entries above this number or key.
            before: Only entries below it.
            limit: The most entries, 1 to 1,000.
            reverse: Begins with the last.
            timeout: For how many seconds it waits for the owner.
        """
        line = self._line(self._range(after, before, limit) | {"reverse": bool(reverse)}, timeout)
        return self._decoded(await self._object._requests().ask(line))

    def page_blocking(
        self,
        *,
        after: P | None = None,
        before: P | None = None,
        limit: int = 100,
        reverse: bool = False,
        timeout: float = DEFAULT_TIMEOUT_S,
    ) -> list[tuple[P, V]]:
        """Like `page`."""
        line = self._line(self._range(after, before, limit) | {"reverse": bool(reverse)}, timeout)
        return self._decoded(self._object._requests().ask_blocking(line))

    async def items(
        self,
        *,
        after: P | None = None,
        before: P | None = None,
        reverse: bool = False,
        timeout: float = DEFAULT_TIMEOUT_S,
    ) -> AsyncGenerator[tuple[P, V], None]:
        """Yields all entries of a range in order, each with its number or key.

        It reads a page at a time, so it is no snapshot: a commit can fall between two pages.

        Args:
            after: Only entries above this number or key.
            before: Only entries below it.
            reverse: Begins with the last.
            timeout: For how many seconds it waits for each page.
        """
        fields = self._whole_range(after, before, reverse)
        while page := self._decoded(await self._object._requests().ask(self._line(fields, timeout))):
            for entry in page:
                yield entry
            fields = rest_of_range(fields, page[-1][0])

    async def all(
        self,
        *,
        after: P | None = None,
        before: P | None = None,
        reverse: bool = False,
        timeout: float = DEFAULT_TIMEOUT_S,
    ) -> list[tuple[P, V]]:
        """What `items` yields, as one list. Use it only if the range fits in memory.

        Args:
            after: Only entries above this number or key.
            before: Only entries below it.
            reverse: Begins with the last.
            timeout: For how many seconds it waits for each page.
        """
        return [entry async for entry in self.items(after=after, before=before, reverse=reverse, timeout=timeout)]

    def all_blocking(
        self,
        *,
        after: P | None = None,
        before: P | None = None,
        reverse: bool = False,
        timeout: float = DEFAULT_TIMEOUT_S,
    ) -> list[tuple[P, V]]:
        """Like `all`.

        Args:
            after: Only entries above this number or key.
            before: Only entries below it.
            reverse: Begins with the last.
            timeout: For how many seconds it waits for each page.
        """
        entries: list[tuple[P, V]] = []
        fields = self._whole_range(after, before, reverse)
        while page := self._decoded(self._object._requests().ask_blocking(self._line(fields, timeout))):
            entries += page
            fields = rest_of_range(fields, page[-1][0])
        return entries

    def _whole_range(self, after: P | None, before: P | None, reverse: bool) -> Message:
        with before_sending():
            return self._named.whole_range(after, before, reverse)

    def _only(self, position: P) -> Message:
        with before_sending():
            return self._named.only(position)

    def _range(self, after: P | None, before: P | None, limit: int) -> Message:
        with before_sending():
            return self._named.range(after, before, limit)

    def _line(self, fields: Message, timeout: float) -> Message:
        return self._object._line("page", timeout) | fields

    def _decoded(self, answer: Message) -> list[tuple[P, V]]:
        return [(position, self._named.decode(position, text)) for position, text in answer["entries"]]


class RemoteMap(RemoteEntries[str, V]):
    """A map of an object, from any process."""


class RemoteLog(RemoteEntries[int, V]):
    """A log of an object, from any process."""

    def follow(
        self, *, after: str | int | None = None, last: int | None = None, raise_on_stop: bool = False
    ) -> Follower[V]:
        """Yields each appended entry once and in order, with its cursor, through moves and crashes.

        Later changes to an entry are not yielded.

        The followers in one process share each decoded entry, so they must not change it. Raises `CursorLost` if the
        object was deleted, if entries that the follower has not read were trimmed, or if the database has gone back to
        an earlier state. The generator ends when this process stops. To check the cursor before the loop begins,
        `await` the result.

        Args:
            after: A cursor of an earlier follower, or an entry's number. It goes on with the next entry. With a number,
                the follower cannot detect that the object was deleted and created again.
            last: Without `after`, begin with this many of the newest entries, 0 to 1,000. By default it begins with the
                oldest entry.
            raise_on_stop: When this process stops, it raises `NotRun` with the code `UNREACHABLE` instead of ending.
        """
        return Follower(self._following(after, last, raise_on_stop=raise_on_stop, by_page=False))

    def follow_pages(
        self, *, after: str | int | None = None, last: int | None = None, raise_on_stop: bool = False
    ) -> PageFollower[V]:
        """Like `follow`, but it yields the entries in pages, which tell when the follower has caught up.

        The first page comes at once, even if it is empty. A later one is empty only if it brings `caught_up`.

        Args:
            after: A cursor of an earlier follower, or an entry's number. It goes on with the next entry.
            last: Without `after`, begin with this many of the newest entries, 0 to 1,000. By default it begins with the
                oldest entry.
            raise_on_stop: When this process stops, it raises `NotRun` with the code `UNREACHABLE` instead of ending.
        """
        return PageFollower(self._following(after, last, raise_on_stop=raise_on_stop, by_page=True))

    def _following(self, after: str | int | None, last: int | None, *, raise_on_stop: bool, by_page: bool) -> Following:
        with before_sending():
            if isinstance(after, int):
                check_number("after", after, 0, MAX_NUMBER)
                # A cursor begins with its entry's number. The zeros say that nothing else is known about the entry.
                after = f"{after}-0-0"
            if last is not None:
                check_number("last", last, 0, MAX_PAGE)

        source = Source(self._object._line("follow", DEFAULT_TIMEOUT_S) | {"log": self._named.name}, self._named)
        cursor = checked_cursor(after)
        requests = self._object._requests()
        return Following(requests, source, after=cursor, last=last, raise_on_stop=raise_on_stop, by_page=by_page)
