"""Checks and encodes the names, positions and ranges of logs and maps, for turns and for reads from any process.

A position is an entry's number in a log, or its key in a map.
"""

from functools import partial
from typing import Any

from .._core.channel import Message
from .definitions.definition import MAX_KEY_BYTES, check_key, check_name
from .errors import ObjectError
from .owner.draft import Position
from .values.binary import from_json_with_bytes
from .values.json import BadValue
from .values.outline import Node
from .values.rules import Migrate, Rules, parser, with_unknown_fields
from .values.typed import bounded, converted, values_of

MAX_NUMBER = 2**63 - 1
MAX_PAGE = 1000


class Named:
    """One log, map or task's output of one object, with the type of its entries."""

    __slots__ = ("_parse", "form", "migrate", "name", "owner", "values")

    def __init__(self, owner: object, form: str, name: str, of: Any, migrate: Migrate | None) -> None:
        """`form` is "log", "map" or "output", and `of` is the entries' type. `owner` names the object in errors."""
        check_name(form, name)
        self.owner = owner
        self.form = form
        self.name = name
        self.migrate = migrate
        self._parse = parser(migrate, from_json_with_bytes)
        try:
            self.values = values_of(of)
        except (TypeError, NameError) as error:
            raise TypeError(f"the entries of the {form} {name}: {error}") from None

    def check(self, position: object, field: str | None = None) -> None:
        if self.form == "map":
            check_key(field or "key", position, MAX_KEY_BYTES)
        else:
            check_number(field or "number", position, -MAX_NUMBER, MAX_NUMBER)

    def only(self, position: Position) -> Message:
        """The fields of a request for the one entry at `position`."""
        self.check(position)
        return {self.form: self.name, "only": _not_negative(position)}

    def range(self, after: Position | None, before: Position | None, limit: int, most: int = MAX_PAGE) -> Message:
        """The fields of a request for a range of entries."""
        check_number("limit", limit, 1, most)
        fields: Message = {self.form: self.name, "limit": limit}
        for field, bound in (("after", after), ("before", before)):
            if bound is not None:
                self.check(bound, field)
                fields[field] = _not_negative(bound)
        return fields

    def whole_range(self, after: Position | None, before: Position | None, reverse: bool) -> Message:
        """The fields of the first request for all entries of a range. `rest_of_range` gives the further ones."""
        return self.range(after, before, MAX_PAGE) | {"reverse": bool(reverse)}

    def encode(self, position: Position, value: object, rules: Rules, key: str, unknown: Node | None) -> str:
        """The JSON text of an entry.

        `unknown` is the result of `unknown_fields` for the entry that was read. Those fields are added to the text.
        """
        try:
            text = self.values.encode(value, rules, key, self._parse)
            if unknown is None:
                return text
            decode = partial(self.values.decode, parse=self._parse)
            return bounded(converted(with_unknown_fields, value, text, unknown, decode))
        except BadValue as error:
            why = f"{position!r:.64}]{error.path} cannot be encoded: {error}"
            raise self.invalid(why, too_large=error.too_large) from error

    def decode(self, position: Position, text: str) -> Any:
        try:
            return self.values.decode(text, self._parse)
        except BadValue as error:
            raise self.invalid(f"{position!r:.64}]{error.path} cannot be decoded: {error}") from error

    def unknown_fields(self, position: Position, value: object, text: str) -> Node | None:
        try:
            return self.values.unknown_fields(value, text, self._parse, f"{self.name}[]")
        except BadValue as error:
            raise self.invalid(f"{position!r:.64}]{error.path} cannot be decoded: {error}") from error

    def invalid(self, rest: str, *, too_large: bool = False) -> ObjectError:
        """The error for a bad entry. `rest` continues the message after `name[`, so it begins with the position."""
        detail = "an entry of the object is too large or invalid; see the service's log"
        return ObjectError("INVALID_STATE", f"{self.owner}: {self.form} {self.name}[{rest}", detail, too_large=too_large)


def rest_of_range(fields: Message, last: Position) -> Message:
    """The request for the page that follows the one which `fields` asked for, and which ended at `last`."""
    return fields | {"before" if fields["reverse"] else "after": last}


def _not_negative(position: Position) -> Position:
    """Raises a negative number to 0, so that a bound such as `log.last - 1000` also works while the log is short."""
    return max(position, 0) if isinstance(position, int) else position


def check_number(field: str, number: object, least: int, most: int) -> None:
    if type(number) is not int or not least <= number <= most:
        why = f"{field} must be a whole number from {least} to {most}, not {number!r:.64}"
        raise ObjectError("INVALID_FIELD", why, detail=why)
