"""Arguments, results, refusals and entries: JSON and bytes that are checked against the user's types."""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, lru_cache
from typing import Any, TypeVar

from ..errors import mark_too_large
from .binary import escapes_to_marks, from_json_with_bytes, tagged, to_json_with_bytes
from .codec import codec_for
from .constraints import with_field
from .hints import has_extras, resolved
from .json import BadValue, ValueTooLarge, from_json, size_of
from .outline import Node, unknown_fields
from .read_back import SCALARS
from .rules import Rules

MAX_VALUE_BYTES = 1024 * 1024
MAX_TYPES = 1024

R = TypeVar("R")
Parse = Callable[[str], Any]


class Values:
    """Encodes and decodes the values of one type. Each method raises `BadValue` for a value that does not fit."""

    def __init__(self, hint: Any, default: object = None, *, max_bytes: int = MAX_VALUE_BYTES) -> None:
        """`default` is the parameter's default. Raises `TypeError` or `NameError` if the type has no JSON form."""
        # Pydantic need not be imported here. Code that uses constraints such as `Annotated[int, Field(gt=0)]` has
        # imported it already.
        pydantic: Any = sys.modules.get("pydantic") if has_extras(hint) else None
        self._constraints = pydantic and pydantic.TypeAdapter(hint)

        rest = with_field(resolved(hint, extras=not pydantic), default)
        self._codec = codec_for(rest, is_state=False)
        self._max_bytes = max_bytes
        self.has_records = self._codec.has_records
        # For JSON values and scalars, `to_json` checks all that a reader would, so `encode` need not read them back.
        self._is_plain = not pydantic and rest in (Any, *SCALARS)

    def from_plain(self, plain: object) -> Any:
        return self._constrained(self._decode(plain))

    def _decode(self, plain: object) -> Any:
        try:
            return converted(self._codec.decode, plain)
        except BadValue:
            # The value may have had a dict that only looks like bytes. Try again with such dicts left as they were.
            with suppress(BadValue):
                as_written = converted(tagged, plain, "")
                if as_written != plain:
                    return converted(self._codec.decode, as_written)
            raise

    def decode(self, text: str, parse: Parse = from_json_with_bytes) -> Any:
        return self.from_plain(converted(parse, text))

    def encode(self, value: object, rules: Rules, key: str, parse: Parse = from_json_with_bytes) -> str:
        """The JSON text of `value`. It raises if a reader would refuse the value, or would read something else."""
        text = bounded_json(converted(self._codec.encode, value), self._max_bytes)
        if not self._is_plain:
            read = self._decode(converted(parse, text))
            converted(rules.check_read_back, key, value, read)
            self.check_constraints(read)
            self._constrained(read)
        elif parse is not from_json_with_bytes:
            self.decode(text, parse)
        return text

    def check_constraints(self, read: object) -> None:
        """Checks the constraints that decoding does not, because stored values may break them."""
        if self._codec.check is not None:
            converted(self._codec.check, read)

    def unknown_fields(self, value: object, text: str, parse: Parse, what: str) -> Node | None:
        """The fields of `text` that the type does not know, as an outline. `value` was just decoded from `text`."""
        try:
            sample = self.decode(text, parse) if self._has_iterators else value
            known = converted(to_json_with_bytes, converted(self._codec.encode, sample))
        except BadValue:
            return None  # The entry cannot be encoded, but may still be read. Putting it back raises the error.
        if known == text:
            return None
        return converted(unknown_fields, value, from_json(escapes_to_marks(known)), tagged(parse(text)), what)

    @cached_property
    def _has_iterators(self) -> bool:
        """Whether a model has an `Iterable` field.

        Pydantic decodes that as an iterator, which encoding would use up.
        """
        return any("'type': 'generator'" in repr(it.__pydantic_core_schema__) for it in self._codec.models)

    def _constrained(self, value: object) -> Any:
        return value if self._constraints is None else converted(self._constraints.validate_python, value)


def bounded_json(plain: object, limit: int = MAX_VALUE_BYTES) -> str:
    return bounded(converted(to_json_with_bytes, plain), limit)


def bounded(text: str, limit: int = MAX_VALUE_BYTES) -> str:
    if (size := size_of(text)) > limit:
        raise ValueTooLarge(mark_too_large(f"it has {size} bytes; the limit is {limit}"))
    return text


def converted(convert: Callable[..., R], *arguments: object) -> R:
    """Calls `convert`, and turns any exception from it into `BadValue`."""
    try:
        return convert(*arguments)
    except BadValue:
        raise
    except Exception as error:  # A user's class may raise anything.
        raise BadValue(str(error) or type(error).__name__) from error


@lru_cache(MAX_TYPES)
def values_of(hint: Any) -> Values:
    return Values(hint)
