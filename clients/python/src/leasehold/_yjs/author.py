"""All that one client has inserted into a document, and what of it is deleted."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import chain

from .update import ANY, COLLECTED, DELETED, STRING, Id, Span, Struct, write_deletes, write_structs


class Author:
    def __init__(self, client: int) -> None:
        self._client = client
        # They cover each clock below `end`.
        self._structs: list[Struct] = []
        self._clocks: list[int] = []
        self.end = 0
        # Whether any of its text may have a surrogate pair.
        self._has_pairs = False
        # The start and the end of each deleted span, in order. No two spans touch.
        self._bounds: list[int] = []
        # These are unset by a change, so an author who has left is compacted and encoded only once.
        self._encoded_structs: bytes | None = None
        self._encoded_deletes: bytes | None = None

    def append(self, struct: Struct) -> None:
        self._structs.append(struct)
        self._clocks.append(struct.clock)
        self.end = struct.end
        self._encoded_structs = None
        if struct.kind == STRING:
            self._has_pairs = self._has_pairs or not struct.content.isascii()
        elif struct.kind in (COLLECTED, DELETED):
            self.delete(struct.clock, struct.end)

    def delete(self, start: int, end: int) -> None:
        # An odd index is inside a span, whose own bound then stays.
        first = bisect_left(self._bounds, start)
        last = bisect_right(self._bounds, end)
        self._bounds[first:last] = [start, end][first % 2 : 2 - last % 2]
        self._encoded_structs = None
        self._encoded_deletes = None

    def is_deleted(self, start: int, end: int) -> bool:
        index = bisect_right(self._bounds, start)
        return index % 2 == 1 and end <= self._bounds[index]

    def find(self, clock: int) -> Struct:
        return self._structs[bisect_right(self._clocks, clock) - 1]

    def split_at(self, clock: int) -> bool:
        """Returns whether `clock` is in the middle of a surrogate pair. Both halves then become U+FFFD, as in Yjs."""
        if not self._has_pairs or clock >= self.end:
            return False

        struct = self.find(clock)
        offset = clock - struct.clock
        if struct.kind != STRING or offset == 0 or not "\udc00" <= struct.content[offset] <= "\udfff":
            return False

        struct.content = struct.content[: offset - 1] + "\ufffd\ufffd" + struct.content[offset + 1 :]
        self._encoded_structs = None
        return True

    def encode_structs(self, start: int, is_deleted: Callable[[Id], bool]) -> bytes:
        """The structs from the clock `start` on. `is_deleted` answers for any author."""
        if self._encoded_structs is None:
            self._structs = _join_runs(self._drop_deleted_content(is_deleted))
            self._clocks = [struct.clock for struct in self._structs]
            self._encoded_structs = write_structs(self._structs)
        if start == 0:
            return self._encoded_structs

        first, *rest = self._structs[bisect_right(self._clocks, start) - 1 :]
        return write_structs([first.slice(start, first.end), *rest])

    @property
    def has_deletes(self) -> bool:
        return bool(self._bounds)

    def encode_deletes(self) -> bytes:
        if self._encoded_deletes is None:
            spans: list[Span] = list(zip(self._bounds[::2], self._bounds[1::2], strict=True))
            self._encoded_deletes = write_deletes(self._client, spans)
        return self._encoded_deletes

    def _drop_deleted_content(self, is_deleted: Callable[[Id], bool]) -> Iterator[Struct]:
        """Cuts the structs at the bounds of the deleted spans, and empties those inside."""
        bounds = [*self._bounds, self.end]
        index = 0
        for struct in self._structs:
            start = struct.clock
            while start < struct.end:
                if bounds[index] <= start:
                    index += 1
                    continue

                piece = struct.slice(start, min(bounds[index], struct.end))
                start = piece.end
                yield _emptied(piece, is_deleted) if index % 2 == 1 else piece


def _emptied(struct: Struct, is_deleted: Callable[[Id], bool]) -> Struct:
    """Later insertions may name a deleted struct as their origin. So it keeps its position while its parent lives."""
    if struct.parent is not None and is_deleted(struct.parent):
        return Struct(struct.client, struct.clock, struct.end, COLLECTED)
    if struct.kind in (COLLECTED, DELETED):
        return struct
    return replace(struct, kind=DELETED, content=b"")


def _join_runs(structs: Iterator[Struct]) -> list[Struct]:
    """Joins what was inserted piece by piece, as by typing."""
    runs: list[list[Struct]] = []
    for struct in structs:
        if runs and _continues(runs[-1][-1], struct):
            runs[-1].append(struct)
        else:
            runs.append([struct])
    return [run[0] if len(run) == 1 else _joined(run) for run in runs]


def _continues(left: Struct, right: Struct) -> bool:
    """Whether slicing the two as one would give `right` again."""
    if left.kind != right.kind:
        return False
    if left.kind == COLLECTED:
        return True

    is_next = right.origin == (left.client, left.end - 1) and right.right_origin == left.right_origin
    return is_next and left.kind in (STRING, DELETED, ANY)


def _joined(run: list[Struct]) -> Struct:
    joined = replace(run[0], end=run[-1].end)
    if joined.kind == STRING:
        joined.content = "".join(it.content for it in run)
    elif joined.kind == ANY:
        joined.content = list(chain.from_iterable(it.content for it in run))
    return joined
