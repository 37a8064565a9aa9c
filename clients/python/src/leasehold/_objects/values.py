"""Arguments, results and entries: JSON that is checked against the user's types."""

import sys
from functools import lru_cache
from types import SimpleNamespace
from typing import Any, get_type_hints

from .codec import codec_for
from .json import BadValue, from_json, size_of, to_json

MAX_VALUE_BYTES = 1024 * 1024
MAX_TYPES = 1024


class Values:
    """The values of one type. Each method raises `BadValue`."""

    def __init__(self, hint: Any) -> None:
        """Raises `TypeError` or `NameError` if the type has no JSON form."""
        plain = _without_annotations(hint)
        self._codec = None if plain is Any else codec_for(plain)
        # Whoever writes constraints such as `Annotated[int, Field(gt=0)]` has imported Pydantic.
        pydantic: Any = sys.modules.get("pydantic") if plain != hint else None
        self._constraints = pydantic and pydantic.TypeAdapter(hint)

    def to_plain(self, value: object) -> Any:
        return value if self._codec is None else _converted(self._codec.encode, value)

    def from_plain(self, plain: object) -> Any:
        value = plain if self._codec is None else _converted(self._codec.decode, plain)
        return value if self._constraints is None else _converted(self._constraints.validate_python, value)

    def encode(self, value: object) -> str:
        return bounded_json(self.to_plain(value))

    def decode(self, text: str) -> Any:
        return self.from_plain(_converted(from_json, text))


def _without_annotations(hint: Any) -> Any:
    holder: Any = SimpleNamespace(__annotations__={"value": hint})
    return get_type_hints(holder)["value"]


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
