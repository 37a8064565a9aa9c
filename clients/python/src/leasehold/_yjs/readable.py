"""Rewrites an update for pycrdt, which cannot read some valid values. Only the application's copy gets the result."""

from __future__ import annotations

import json

from .binary import Reader, write_sized
from .update import EMBED, FORMAT, TYPE, Struct, read_stored, write_update

MAP_TYPE = 1
XML_HOOK_TYPE = 5
MAX_DEPTH = 64
MAX_EXACT_INTEGER = 2**53


def readable_by_pycrdt(data: bytes) -> bytes:
    update = read_stored(data)
    for struct in update.structs:
        if struct.kind in (EMBED, FORMAT):
            struct.content = _readable_attribute(struct)
        elif struct.kind == TYPE and struct.content[0] == XML_HOOK_TYPE:
            # In Yjs, an XML hook is a map with a name.
            struct.content = bytes([MAP_TYPE])
    return write_update(update)


def _readable_attribute(struct: Struct) -> bytes:
    """An embed is JSON, and a format is a name and JSON. Half of a surrogate pair becomes U+FFFD."""
    reader = Reader(struct.content)
    out = bytearray()
    if struct.kind == FORMAT:
        write_sized(out, reader.sized())

    text = json.dumps(_readable_value(json.loads(reader.text()), MAX_DEPTH), ensure_ascii=False)
    write_sized(out, text.encode("utf-16", "surrogatepass").decode("utf-16", "replace").encode())
    return bytes(out)


def _readable_value(value: object, depth_left: int) -> object:
    if depth_left == 0:
        return None
    if isinstance(value, list):
        return [_readable_value(it, depth_left - 1) for it in value]
    if isinstance(value, dict):
        return {name: _readable_value(it, depth_left - 1) for name, it in value.items()}
    if isinstance(value, int) and abs(value) > MAX_EXACT_INTEGER:
        return float(value)
    return value
