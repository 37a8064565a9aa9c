"""Turns a row of one of the user's tables into the JSON that the holder takes.

A row is a dataclass or a Pydantic model, and each of its fields is a column. A cell is the JSON form of one field's
value. Only the holder knows the types of the columns, so this module refuses just the values that have no cell.
"""

import json
import math
from base64 import b64encode
from datetime import date, time
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from .binary import BYTES
from .codec import RecordCodec, codec_for
from .json import SURROGATE, BadValue
from .read_back import ReadBack
from .records import MAX_CLASSES, describe, record_of
from .typed import converted

_encode = json.JSONEncoder(ensure_ascii=False, check_circular=False, separators=(",", ":")).encode


class RowType:
    """The columns of one class of rows."""

    def __init__(self, cls: Any) -> None:
        """Raises `TypeError` if `cls` cannot be a row."""
        record = describe(cls) if isinstance(cls, type) else None
        if record is None or getattr(cls, "__pydantic_root_model__", False):
            raise TypeError(f"a row must be a dataclass or a Pydantic model, not {cls!r:.128}")

        self.cls = cls
        self._record = record
        fields = record.fields | getattr(cls, "model_computed_fields", {})
        # The column of each attribute.
        self._columns = {
            name: getattr(info, "serialization_alias", None) or getattr(info, "alias", None) or name
            for name, info in fields.items()
            if not getattr(info, "exclude", False)
        }

    @property
    def columns(self) -> list[str]:
        return list(self._columns.values())

    def encode(self, row: object) -> str:
        """The JSON array of the row's cells. Raises `BadValue`, whose path begins with the column."""
        if type(row) is not self.cls:
            raise BadValue(f"expected {self.cls.__name__}, not {type(row).__name__}")
        self._refuse_other_fields(row)

        cells = []
        for name, column in self._columns.items():
            try:
                cells.append(converted(_cell_text, row, name))
            except BadValue as error:
                raise error.within(f".{column}") from error.__cause__
        return f"[{','.join(cells)}]"

    def _refuse_other_fields(self, row: object) -> None:
        record = self._record
        if extra := getattr(row, "__pydantic_extra__", None):
            raise BadValue(f"{self.cls.__name__} has no such column").within(f".{min(extra):.64}")

        if record.has_new_attributes(row):
            rebuilt = record.build(self.cls, {name: getattr(row, name) for name in record.fields})
            record.check_attributes(row, SimpleNamespace() if rebuilt is None else rebuilt)


def _cell_text(row: object, name: str) -> str:
    return _encode(cell_of(getattr(row, name)))


def cell_of(value: object) -> object:
    """Raises `BadValue` for a value that has no cell."""
    if isinstance(value, Enum):
        return cell_of(value.value)
    if value is None or isinstance(value, int | str | float):
        return _scalar(value)
    if isinstance(value, BYTES):
        return {"bytes": b64encode(bytes(value)).decode()}
    if isinstance(value, list | tuple):
        return [cell_of(it) for it in value]

    plain = _plain(value)
    return {"json": plain} if isinstance(plain, dict) else cell_of(plain)


def _plain(value: object) -> object:
    """`value` as the JSON that a state would hold. Keys are sorted, so that equal rows have equal text."""
    if isinstance(value, Enum):
        return _plain(value.value)
    if isinstance(value, list | tuple):
        return [_plain(it) for it in value]
    if isinstance(value, dict):
        if not all(isinstance(key, str) for key in value):
            raise BadValue("the keys of a dict must be strings")
        return {_plain(key): _plain(value[key]) for key in sorted(value)}
    if record_of(value) is None:
        return _scalar(value)

    cls: Any = type(value)
    codec = _codec_of(cls)
    encoded = codec.encode(value)
    ReadBack().check(value, codec.decode(encoded))
    return _plain(encoded)


@lru_cache(MAX_CLASSES)
def _codec_of(cls: Any) -> RecordCodec:
    return codec_for(cls)


def _scalar(value: object) -> object:
    if value is None or isinstance(value, int):
        return value
    if isinstance(value, str):
        if not value.isascii() and SURROGATE.search(value):
            raise BadValue("UTF-8 cannot hold a lone surrogate")
        return value
    if isinstance(value, float):
        if not math.isfinite(value):
            raise BadValue(f"a number must be finite, not {value}")
        return value
    if isinstance(value, Decimal):
        if not value.is_finite():
            raise BadValue(f"a number must be finite, not {value}")
        return str(value)
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID):
        return str(value)
    raise BadValue(f"JSON has no {type(value).__name__}")
