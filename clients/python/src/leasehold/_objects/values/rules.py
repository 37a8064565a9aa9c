"""The checks of a kind on each typed value that is written: a state, an argument, a result, a refusal or an entry.

A value is refused unless its reader gets it back as it was written, and with the stored fields that its type lacks.
"""

import inspect
import logging
from collections.abc import Callable
from typing import Any

from ..._core.errors import InvalidOption
from ..errors import ObjectError
from .binary import escapes_to_marks, marks_to_escapes
from .carry import Carry
from .json import BadValue, from_json
from .outline import Node, outline
from .read_back import ReadBack

log = logging.getLogger("leasehold")

# How many warnings a kind gives on one topic.
MAX_WARNINGS = 64
# How many fields one message names.
MAX_NAMED_FIELDS = 8

Migrate = Callable[[Any], object]


class Rules:
    """The checks of one kind. Each raises `BadValue` to refuse a value.

    The parameter `key` only names the object in warnings.
    """

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._warned: dict[str, set[str]] = {}

    def check_read_back(self, key: str, value: object, read: object) -> None:
        """Refuses `value` unless it is the same as `read`, which is what a reader would get."""
        comparison = ReadBack()
        comparison.check(value, read)
        for name in comparison.excluded:
            if self.is_first_warning("excluded", name):
                log.warning("%s %r: %s is excluded, so its value is not stored", self._kind, key, name)

    def is_first_warning(self, topic: str, name: str = "") -> bool:
        """Whether to warn about `name` under `topic`.

        It is `True` only the first time for each name, and for at most `MAX_WARNINGS` names per topic.
        """
        warned = self._warned.setdefault(topic, set())
        if name in warned or len(warned) >= MAX_WARNINGS:
            return False
        warned.add(name)
        return True


def with_unknown_fields(value: object, text: str, before: Node, decode: Callable[[str], object]) -> str:
    """Adds the unknown fields of `before` to `text`, which encodes `value`. Raises `BadValue` if one would be lost."""
    read = decode(text)

    def reads_the_same(row: str) -> bool:
        try:
            ReadBack().check(read, decode(marks_to_escapes(row)))
        except (BadValue, ObjectError):
            return False
        return True

    carry = Carry(before, outline(value, from_json(escapes_to_marks(text)), before.path, before.pattern))
    row = marks_to_escapes(carry.encode(reads_the_same))
    if not carry.lost:
        return row

    paths = {f"{record.pattern}.{name}": f"{record.path}.{name:.64}" for record, name in carry.lost}
    named = ", ".join(list(paths.values())[:MAX_NAMED_FIELDS])
    raise BadValue(
        f"it would lose a field that this code does not know ({named}): its record was replaced or cannot be "
        "recognised; change records in place, give list items an id, or remove the field with migrate"
    )


def check_strict(**options: object) -> None:
    """Raises `InvalidOption` unless each of these options is `True`, which is the only behaviour."""
    for name, value in options.items():
        if value is not True:
            why = "a write that would lose data always fails; to drop a stored field, use migrate"
            raise InvalidOption(f"{name} must be True or left out, not {value!r}: {why}")


def parser(migrate: Migrate | None, read: Callable[[str], Any] = from_json) -> Callable[[str], Any]:
    """Makes the function that parses stored text and applies `migrate` to it. Raises `InvalidOption`."""
    if migrate is None:
        return read
    if not callable(migrate) or inspect.iscoroutinefunction(migrate):
        raise InvalidOption("migrate must be a plain function that takes a stored JSON value and returns one")

    def parse(text: str) -> Any:
        row = read(text)
        migrated = migrate(row)
        if migrated is None and row is not None:
            raise BadValue("migrate returned None; it must return the row")
        return migrated

    return parse
