"""Reads and writes a Yjs update in the encoding V1. Values stay the bytes that their author wrote.

Each author, a *client*, numbers what it inserts with a *clock*. A *struct* is a run of one client's insertions. It names
the neighbours that it had, its *origins*, or else its *parent*. An update is some structs, and some deleted clocks.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from .binary import Reader, parse_json, write_number, write_sized

# A client and one of its clocks.
Id = tuple[int, int]
# Clocks from a start up to an end, without the end.
Span = tuple[int, int]

# The kinds of struct. `COLLECTED` is what remains of one whose parent was deleted, and `SKIP` is a gap in an update.
COLLECTED = 0
DELETED = 1
JSON = 2
BINARY = 3
STRING = 4
EMBED = 5
FORMAT = 6
TYPE = 7
ANY = 8
DOCUMENT = 9
SKIP = 10

# The first byte of a struct has its kind and these flags.
KIND_BITS = 0x1F
HAS_KEY = 0x20
HAS_RIGHT_ORIGIN = 0x40
HAS_ORIGIN = 0x80

# The shared types are numbered from 0. An XML element and an XML hook have a name.
TYPE_COUNT = 7
NAMED_TYPES = (3, 5)

ASTRAL = re.compile("[\U00010000-\U0010ffff]+")


@dataclass(slots=True)
class Struct:
    client: int
    clock: int
    end: int
    kind: int
    # For a string, one character for each UTF-16 unit, as Yjs counts. For `ANY` and `JSON`, a list of encoded values.
    # Otherwise the encoded content, which is empty once it is deleted.
    content: Any = b""
    origin: Id | None = None
    right_origin: Id | None = None
    # `None` for a type at the document's root. `History` fills it in for a struct that has an origin.
    parent: Id | None = None
    # The encoded parent and key. Only a struct without origins has them.
    place: bytes = b""
    # Whether it is an entry of a map.
    has_key: bool = False

    def slice(self, start: int, end: int) -> Struct:
        if start == self.clock and end == self.end:
            return self

        content = self.content[start - self.clock : end - self.clock]
        origin = self.origin if start == self.clock else (self.client, start - 1)
        return Struct(
            self.client, start, end, self.kind, content, origin, self.right_origin, self.parent, self.place, self.has_key
        )


@dataclass(slots=True)
class Update:
    # Those of one client are in the order of their clocks.
    structs: list[Struct] = field(default_factory=list)
    deletes: dict[int, list[Span]] = field(default_factory=dict)
    # Its bytes, if they are known already.
    encoded: bytes | None = None

    @property
    def is_empty(self) -> bool:
        return not self.structs and not self.deletes


def read_stored(data: bytes) -> Update:
    """Reads as much of `data` as Yjs does. Raises `ValueError`."""
    return _read(Reader(data))


def read_checked(data: bytes) -> Update:
    """Raises `ValueError` also for an update that Yjs would ignore in part, or fail to apply."""
    reader = Reader(data)
    update = _read(reader)
    if not reader.is_at_end:
        raise ValueError("more bytes follow its end")
    update.encoded = data

    for struct in update.structs:
        if struct.end == struct.clock:
            raise ValueError("an insertion is empty")
        for needed in (struct.origin, struct.right_origin, struct.parent):
            if needed is not None and needed[0] == struct.client and needed[1] >= struct.clock:
                raise ValueError("an insertion builds on a later one")

    if any(start == end for spans in update.deletes.values() for start, end in spans):
        raise ValueError("a deletion is empty")
    return update


def _read(reader: Reader) -> Update:
    update = Update()
    try:
        for _ in range(reader.number()):
            _read_structs_of_client(reader, update.structs)
    except RecursionError:
        raise ValueError("a value is nested too deeply") from None

    for _ in range(reader.number()):
        spans = update.deletes.setdefault(reader.number(), [])
        for _ in range(reader.number()):
            start = reader.number()
            spans.append((start, start + reader.number()))
    return update


def _read_structs_of_client(reader: Reader, structs: list[Struct]) -> None:
    count = reader.number()
    client = reader.number()
    clock = reader.number()
    for _ in range(count):
        info = reader.byte()
        struct = Struct(client, clock, clock, info & KIND_BITS)
        if struct.kind not in (COLLECTED, SKIP):
            _read_position(reader, struct, info)
        _read_content(reader, struct)

        clock = struct.end
        if struct.kind != SKIP:
            structs.append(struct)


def _read_position(reader: Reader, struct: Struct, info: int) -> None:
    struct.has_key = info & HAS_KEY != 0
    if info & HAS_ORIGIN:
        struct.origin = (reader.number(), reader.number())
    if info & HAS_RIGHT_ORIGIN:
        struct.right_origin = (reader.number(), reader.number())
    if info & (HAS_ORIGIN | HAS_RIGHT_ORIGIN):
        return

    start = reader.position
    is_at_root = reader.number() == 1
    if is_at_root:
        reader.text()
    else:
        struct.parent = (reader.number(), reader.number())
    if struct.has_key:
        reader.text()
    struct.place = reader.since(start)


def _read_content(reader: Reader, struct: Struct) -> None:
    kind = struct.kind
    if kind == STRING:
        struct.content = _split_into_units(reader.text())
        struct.end += len(struct.content)
    elif kind in (COLLECTED, DELETED, SKIP):
        struct.end += reader.number()
    elif kind in (ANY, JSON):
        struct.content = [_read_element(reader, kind) for _ in range(reader.number())]
        struct.end += len(struct.content)
    else:
        struct.content = _read_element(reader, kind)
        struct.end += 1


def _read_element(reader: Reader, kind: int) -> bytes:
    """Checks the content of one clock, and returns its bytes."""
    start = reader.position
    if kind == ANY:
        reader.skip_value()
    elif kind == TYPE:
        _skip_type(reader)
    elif kind == FORMAT:
        reader.text()
        parse_json(reader.text())
    elif kind in (EMBED, JSON):
        text = reader.text()
        if kind == EMBED or text != "undefined":
            parse_json(text)
    elif kind == BINARY:
        reader.sized()
    elif kind == DOCUMENT:
        reader.text()
        reader.skip_value()
    else:
        raise ValueError(f"an insertion has the unknown kind {kind}")
    return reader.since(start)


def _skip_type(reader: Reader) -> None:
    number = reader.number()
    if number >= TYPE_COUNT:
        raise ValueError(f"a shared type has the unknown number {number}")
    if number in NAMED_TYPES:
        reader.text()


def _split_into_units(text: str) -> str:
    return text if text.isascii() else ASTRAL.sub(_surrogates_of, text)


def _surrogates_of(match: re.Match[str]) -> str:
    return "".join(map(chr, memoryview(match[0].encode("utf-16")).cast("H")[1:]))


def _join_units(units: str) -> bytes:
    """Half of a surrogate pair becomes U+FFFD, as in Yjs."""
    if units.isascii():
        return units.encode()
    return units.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace").encode()


def write_update(update: Update) -> bytes:
    """The structs of each client must have no gap."""
    if update.encoded is not None:
        return update.encoded

    by_client: dict[int, list[Struct]] = {}
    for struct in update.structs:
        by_client.setdefault(struct.client, []).append(struct)

    structs = {client: write_structs(its) for client, its in by_client.items()}
    deletes = {client: write_deletes(client, spans) for client, spans in update.deletes.items()}
    return join_update(structs, deletes)


def join_update(structs: Mapping[int, bytes], deletes: Mapping[int, bytes]) -> bytes:
    """Joins what `write_structs` and `write_deletes` have given for each client."""
    out = bytearray()
    for by_client in (structs, deletes):
        write_number(out, len(by_client))
        for client in sorted(by_client, reverse=True):
            out += by_client[client]
    return bytes(out)


def write_deletes(client: int, spans: Sequence[Span]) -> bytes:
    out = bytearray()
    write_number(out, client)
    write_number(out, len(spans))
    for start, end in spans:
        write_number(out, start)
        write_number(out, end - start)
    return bytes(out)


def write_structs(structs: Sequence[Struct]) -> bytes:
    """Takes consecutive structs of one client, at least one."""
    out = bytearray()
    write_number(out, len(structs))
    write_number(out, structs[0].client)
    write_number(out, structs[0].clock)
    for struct in structs:
        _write_position(out, struct)
        _write_content(out, struct)
    return bytes(out)


def _write_position(out: bytearray, struct: Struct) -> None:
    if struct.kind == COLLECTED:
        out.append(COLLECTED)
        return

    flags = HAS_KEY if struct.has_key else 0
    if struct.origin is not None:
        flags |= HAS_ORIGIN
    if struct.right_origin is not None:
        flags |= HAS_RIGHT_ORIGIN
    out.append(struct.kind | flags)

    for origin in (struct.origin, struct.right_origin):
        if origin is not None:
            write_number(out, origin[0])
            write_number(out, origin[1])
    if not flags & (HAS_ORIGIN | HAS_RIGHT_ORIGIN):
        out += struct.place


def _write_content(out: bytearray, struct: Struct) -> None:
    if struct.kind == STRING:
        write_sized(out, _join_units(struct.content))
    elif struct.kind in (COLLECTED, DELETED):
        write_number(out, struct.end - struct.clock)
    elif struct.kind in (ANY, JSON):
        write_number(out, len(struct.content))
        out += b"".join(struct.content)
    else:
        out += struct.content


def read_state_vector(data: bytes) -> dict[int, int]:
    """A state vector has the first clock of each client that its sender lacks."""
    reader = Reader(data)
    return {reader.number(): reader.number() for _ in range(reader.number())}


def write_state_vector(ends: Mapping[int, int]) -> bytes:
    out = bytearray()
    write_number(out, len(ends))
    for client, end in ends.items():
        write_number(out, client)
        write_number(out, end)
    return bytes(out)
