"""How a document's updates are stored in a log. docs/live/documents.md describes the format.

A batch is the updates of one save, or one snapshot. Each update is preceded by its length. A batch is cut into parts,
which are entries with consecutive numbers. It counts only once its last part is stored.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from ..errors import ObjectError
from ..values.binary import BYTES

UPDATES_LOG = "leasehold.updates"
MAX_UPDATE_BYTES = 64 * 1024 * 1024
PART_BYTES = 512 * 1024
LENGTH_BYTES = 4
# Applying an update takes about as long as for this many more bytes of a snapshot.
UPDATE_OVERHEAD = 32
# Reading the entry of a save takes about as long as for this many bytes of a snapshot.
SAVE_OVERHEAD = 224


@dataclass(frozen=True, slots=True)
class Part:
    data: bytes
    # Its place in the batch, from 0.
    place: int
    has_more: bool
    # Whether the batch replaces all that is before it.
    is_snapshot: bool

    @classmethod
    def of_entry(cls, number: int, entry: Any) -> Part:
        """Raises unless each field has its type, and `data` is base64 with padding."""
        try:
            data = base64.b64decode(entry["data"], validate=True)
        except (KeyError, TypeError, ValueError):
            raise _damaged(number) from None
        # Decoding overlooks surplus padding, and stray bits in the last character.
        if base64.b64encode(data).decode() != entry["data"]:
            raise _damaged(number)

        place = entry.get("part", 0)
        has_more = entry.get("more", False)
        is_snapshot = entry.get("snapshot", False)
        if type(place) is not int or place < 0 or type(has_more) is not bool or type(is_snapshot) is not bool:
            raise _damaged(number)
        return cls(data, place, has_more, is_snapshot)

    def entry(self) -> dict[str, object]:
        optional = {"part": self.place, "more": self.has_more, "snapshot": self.is_snapshot}
        return {"data": base64.b64encode(self.data).decode()} | {name: it for name, it in optional.items() if it}


def weight_of(update: bytes) -> int:
    """What an update adds to the time of a load, in bytes of a snapshot."""
    return len(update) + UPDATE_OVERHEAD


def frame(update: bytes) -> bytes:
    return len(update).to_bytes(LENGTH_BYTES, "big") + update


def unframe(batch: bytes, number: int) -> Iterator[bytes]:
    """The updates of a whole batch, whose first entry is `number`."""
    end = 0
    while end < len(batch):
        start = end + LENGTH_BYTES
        end = start + int.from_bytes(batch[end:start], "big")
        if end > len(batch):
            raise _damaged(number)
        yield batch[start:end]


def checked_update(field: str, value: object) -> bytes:
    """Raises unless `value` can be stored as an update or a snapshot."""
    if not isinstance(value, BYTES):
        raise TypeError(f"{field} must be bytes, not {type(value).__name__}")

    update = bytes(value)
    if len(update) > MAX_UPDATE_BYTES:
        raise ValueError(f"{field} has {len(update)} bytes, and may have {MAX_UPDATE_BYTES}")
    return update


def _damaged(number: int) -> ObjectError:
    return ObjectError("INVALID_STATE", f"entry {number} of the log {UPDATES_LOG!r} holds no updates; restore it")
