"""The logs and maps of an object, within a turn.

Entries are not cached, so each read asks the holder. Changes collect in the turn's draft until the commit, and each
read takes them into account.
"""

from collections.abc import AsyncGenerator
from typing import Any, Generic, TypeVar, overload

from ..._core.channel import Message
from ..ranges import Named, check_number, rest_of_range
from ..values.rules import Migrate
from .block import Block
from .draft import MAX_CHANGES
from .origins import Origins

P = TypeVar("P", int, str)
V = TypeVar("V")
D = TypeVar("D")

MAX_LOGS = 100


class Entries(Generic[P, V]):
    """A log or a map within a turn.

    Changes are committed with the turn, and the turn's own reads see them before that. A read waits for the database.
    """

    __slots__ = ("_block", "_named", "_of")

    def __init__(self, block: Block, form: str, name: str, of: Any, migrate: Migrate | None = None) -> None:
        self._block: Block = block
        self._named = Named(block.access.cached, form, name, of, migrate)
        self._of = (form, name)
        if block.opened is not None:
            block.opened.add(self._of)

    @overload
    async def get(self, position: P, /) -> V | None: ...
    @overload
    async def get(self, position: P, /, default: D) -> V | D: ...
    async def get(self, position: P, /, default: Any = None) -> Any:
        """The entry with this number or key, or `default`."""
        only = self._named.only(position)
        own = self._own_changes()
        if position in own:
            text = own[position]
        else:
            found = await self._block.access.entries(only)
            text = found[0][1] if found else None
        return default if text is None else self._decode(position, text)

    async def page(
        self, *, after: P | None = None, before: P | None = None, limit: int = 100, reverse: bool = False
    ) -> list[tuple[P, V]]:
        """Entries in order, each with its number or key.

        A page is cut off at about 4 MiB, so it may have fewer than `limit` entries. Only an empty page means that the
        range has no more entries.

        Args:
            after: Only entries above this number or key.
            before: Only entries below it.
            limit: The most entries, 1 to 1,000.
            reverse: Begins with the last.
        """
        found = await self._read(self._named.range(after, before, limit) | {"reverse": bool(reverse)})
        return [(position, self._decode(position, text)) for position, text in found]

    async def items(
        self, *, after: P | None = None, before: P | None = None, reverse: bool = False
    ) -> AsyncGenerator[tuple[P, V], None]:
        """Yields all entries of a range in order, each with its number or key. It reads a page at a time.

        The loop may put and delete entries. It gets each entry with its latest value, and skips one that was
        deleted. It does not get the entries that were added after it began, so it always ends.

        Args:
            after: Only entries above this number or key.
            before: Only entries below it.
            reverse: Begins with the last.
        """
        # Each page is read with the changes that the turn had at the start, which leaves out entries that are added.
        fields = self._named.whole_range(after, before, reverse) | {"changes": list(self._own_changes().items())}
        while found := await self._block.access.entries(fields):
            for position, listed in found:
                text = self._own_changes().get(position, listed)
                if text is not None:
                    yield position, self._decode(position, text)
            fields = rest_of_range(fields, found[-1][0])

    async def all(self, *, after: P | None = None, before: P | None = None, reverse: bool = False) -> list[tuple[P, V]]:
        """What `items` yields, as one list. Use it only if the range fits in memory.

        Args:
            after: Only entries above this number or key.
            before: Only entries below it.
            reverse: Begins with the last.
        """
        return [entry async for entry in self.items(after=after, before=before, reverse=reverse)]

    def delete(self, position: P, /) -> None:
        """Removes the entry with this number or key, if there is one."""
        self._named.check(position)
        if self._may_have(position):
            self._change(position, None)

    async def delete_range(self, *, after: P | None = None, before: P | None = None, limit: int = 1000) -> int:
        """Removes the first entries of a range, and returns how many.

        To clear the range, repeat the call in further turns until it returns 0.

        Args:
            after: Only entries above this number or key.
            before: Only entries below it.
            limit: The most entries, 1 to 10,000. A turn may change 10,000 in all.
        """
        found = await self._read(self._named.range(after, before, limit, MAX_CHANGES) | {"keys_only": True})
        for position, _ in found:
            self._change(position, None)
        return len(found)

    def _decode(self, position: P, text: str) -> Any:
        block = self._block
        named = self._named
        value = named.decode(position, text)
        if named.values.has_records:
            block.origins = block.origins or Origins()
            block.origins.note_read((self._of, position), value, text, named.unknown_fields(position, value, text))
        return value

    def _put(self, position: P, value: object) -> None:
        cached = self._block.access.cached
        origins = self._block.origins
        place = (self._of, position)
        self._block.refuse_after_delete("entry")
        unknown = origins.unknown_fields(place, value) if origins and self._named.values.has_records else None
        text = self._named.encode(position, value, cached.kind.rules, cached.key, unknown)
        self._change(position, text)
        if origins is not None:
            origins.note_put(place, value, text, unknown)

    def _own_changes(self) -> dict[Any, str | None]:
        return self._block.open_draft().entries.get(self._of, {})

    def _may_have(self, position: P) -> bool:
        """Whether an entry at `position` can exist.

        If the object has no row, only the entries that this turn has put can exist.
        """
        return self._block.base.data is not None or position in self._own_changes()

    async def _read(self, fields: Message) -> list[list[Any]]:
        return await self._block.access.entries(fields | {"changes": list(self._own_changes().items())})

    def _change(self, position: P, text: str | None) -> None:
        try:
            self._block.open_draft().change(self._of, position, text)
        except OverflowError as error:
            raise self._named.invalid(f"{position!r:.64}]: {error}", too_large=True) from None
        if text is None and self._block.origins is not None:
            self._block.origins.note_change((self._of, position), None)


class Map(Entries[str, V]):
    """Entries by key, in the order of the keys' bytes. A key has 1 to 1,024 bytes of UTF-8, without NUL."""

    __slots__ = ()

    def __init__(self, block: Block, name: str, of: Any, migrate: Migrate | None = None) -> None:
        """`Turn.map` makes it.

        Args:
            migrate: Gets each entry as JSON before it is decoded.
        """
        super().__init__(block, "map", name, of, migrate)

    def put(self, key: str, value: V, /) -> None:
        """Stores `value`, of up to 1 MiB, under `key`."""
        self._named.check(key)
        self._put(key, value)


class Log(Entries[int, V]):
    """Entries that are numbered from 1. No number is used twice while the object lives."""

    __slots__ = ()

    def __init__(self, block: Block, name: str, of: Any, migrate: Migrate | None = None) -> None:
        """`Turn.log` makes it.

        Args:
            migrate: Gets each entry as JSON before it is decoded.
        """
        super().__init__(block, "log", name, of, migrate)

    @property
    def last(self) -> int:
        """The number of the last entry that was appended, also if it was deleted since. 0 before the first."""
        block = self._block
        name = self._named.name
        return (block.draft.logs.get(name) if block.draft else None) or block.base.logs.get(name, 0)

    def append(self, value: V, /) -> int:
        """Adds `value`, of up to 1 MiB, and returns its number."""
        number = self.last + 1
        if number == 1 and len(self._block.base.logs.keys() | self._block.open_draft().logs.keys()) >= MAX_LOGS:
            raise self._named.invalid(f"1]: an object may have {MAX_LOGS} logs at most")
        self._put(number, value)
        return number

    def put(self, number: int, value: V, /) -> None:
        """Replaces the entry with this number, which must come from `append`. Followers are not notified."""
        check_number("number", number, 1, self.last)
        self._put(number, value)

    def _may_have(self, position: int) -> bool:
        return 1 <= position <= self.last

    def _change(self, position: int, text: str | None) -> None:
        last = max(self.last, position)
        super()._change(position, text)
        self._block.open_draft().logs[self._named.name] = last
