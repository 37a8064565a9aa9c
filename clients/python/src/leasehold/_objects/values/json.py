"""JSON that reads back as it was written."""

import json
import math
import re
from typing import Any

SURROGATE = re.compile("[\ud800-\udfff]")

_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, check_circular=False, separators=(",", ":")).encode
_decoder = json.JSONDecoder()
from_json = _decoder.decode


class BadValue(ValueError):
    """A part of a value cannot be converted. Each container around it adds its step to the path."""

    path = ""

    def within(self, step: str) -> "BadValue":
        self.path = step + self.path
        return self


def to_json(value: object) -> str:
    """Raises `BadValue` for what JSON would change or lose."""
    try:
        text = _encode(value)
    except (TypeError, ValueError) as error:
        raise _fault_in(value) or BadValue(str(error)) from None
    # Parsing and comparing run in C, and cost less than a walk through the value.
    if _decoder.raw_decode(text)[0] != value:
        raise _fault_in(value) or BadValue("JSON would change it")
    return text if text.isascii() else SURROGATE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def _fault_in(value: Any) -> BadValue | None:
    if isinstance(value, dict) and not all(isinstance(key, str) for key in value):
        return BadValue("the keys of a dict must be strings")
    if isinstance(value, dict | list):
        for step, part in value.items() if isinstance(value, dict) else enumerate(value):
            if fault := _fault_in(part):
                return fault.within(f"[{step!r:.64}]")
    elif isinstance(value, float) and not math.isfinite(value):
        return BadValue(f"JSON has no {value}")
    elif not isinstance(value, str | int | float | None):
        return BadValue(f"JSON has no {type(value).__name__}")
    return None


def is_same_json(one: str, other: str) -> bool:
    """Spaces and the order of keys do not count. `==` on the values would take `true` for 1."""
    return json.dumps(from_json(one), sort_keys=True) == json.dumps(from_json(other), sort_keys=True)


def size_of(encoded: str | bytes | None) -> int:
    """Its bytes in a row."""
    return len(encoded.encode() if isinstance(encoded, str) and not encoded.isascii() else encoded or "")
