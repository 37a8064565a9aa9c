"""JSON that reads back as it was written.

Python's encoder silently changes some values: for example, a tuple comes back as a list, and a key that is a number
comes back as a string. The encoder here refuses such values, and names the part that is at fault.
"""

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
    too_large = False

    def within(self, step: str) -> "BadValue":
        self.path = step + self.path
        return self


class ValueTooLarge(BadValue):
    too_large = True


def to_json(value: object) -> str:
    """Raises `BadValue` for what JSON would change or lose."""
    try:
        text = _encode(value)
    except (TypeError, ValueError) as error:
        raise _fault_in(value) or BadValue(str(error)) from None
    # Parse the text and compare. Both run in C, and so cost less than a walk through the value.
    read_back, _ = _decoder.raw_decode(text)
    if read_back != value:
        raise _fault_in(value) or BadValue("JSON would change it")

    # UTF-8 cannot encode a lone surrogate, so that is written as an escape.
    return text if text.isascii() else SURROGATE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def _fault_in(value: Any) -> BadValue | None:
    """The error for the first part of `value` that JSON cannot hold, or `None`."""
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
    """Whether two texts are the same JSON, apart from spaces and the order of keys.

    Comparing the parsed values would be wrong, because `True == 1` in Python.
    """
    return json.dumps(from_json(one), sort_keys=True) == json.dumps(from_json(other), sort_keys=True)


def size_of(encoded: str | bytes | None) -> int:
    """How many bytes `encoded` takes in a row."""
    return len(encoded.encode() if isinstance(encoded, str) and not encoded.isascii() else encoded or "")
