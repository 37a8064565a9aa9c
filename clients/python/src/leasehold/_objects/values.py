"""Arguments, results and entries: JSON that is checked against the user's types."""

from functools import lru_cache
from typing import Any

from .codec import codec_for
from .json import BadValue, from_json, size_of, to_json

MAX_VALUE_BYTES = 1024 * 1024
MAX_TYPES = 1024


class Values:
    """The values of one type. Each method raises `BadValue`."""

    def __init__(self, hint: Any) -> None:
        """Raises `TypeError` or `NameError` if the type has no JSON form."""
        self._codec = None if hint is Any else codec_for(hint)

    def to_plain(self, value: object) -> Any:
        return value if self._codec is None else _converted(self._codec.encode, value)

    def from_plain(self, plain: object) -> Any:
        return plain if self._codec is None else _converted(self._codec.decode, plain)

    def encode(self, value: object) -> str:
        return bounded_json(self.to_plain(value))

    def decode(self, text: str) -> Any:
        return self.from_plain(_converted(from_json, text))


def bounded_json(plain: object) -> str:
    text: str = _converted(to_json, plain)
    if (size := size_of(text)) > MAX_VALUE_BYTES:
        raise BadValue(f"it has {size} bytes; the limit is {MAX_VALUE_BYTES}")
    return text


def _converted(convert: Any, value: object) -> Any:
    try:
        return convert(value)
    except BadValue:
        raise
    except Exception as error:  # A user's class may raise anything.
        raise BadValue(str(error) or type(error).__name__) from error


@lru_cache(MAX_TYPES)
def values_of(hint: Any) -> Values:
    return Values(hint)
