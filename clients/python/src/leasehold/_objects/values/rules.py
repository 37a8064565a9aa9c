"""The checks of a kind on each typed value that is written: a state, an argument, a result, a refusal or an entry.

Some problems always refuse the value. Others are refused only with the kind's `strict` or `strict_values`, and are
otherwise logged once.
"""

import inspect
import logging
import re
from collections.abc import Callable
from typing import Any

from ..._core.errors import InvalidOption
from ..errors import ObjectError
from .binary import escapes_to_marks, marks_to_escapes
from .carry import Carry
from .codec import RecordCodec
from .conversions import check_conversion
from .json import BadValue, from_json
from .outline import Node, outline
from .read_back import ReadBack

log = logging.getLogger("leasehold")

# How many warnings a kind gives on one topic.
MAX_WARNINGS = 64
# How many fields one message names.
MAX_NAMED_FIELDS = 8
INDEX = re.compile(r"\[[^\]]*\]")

Migrate = Callable[[Any], object]


class Rules:
    """The checks of one kind. Each raises `BadValue` to refuse a value.

    The parameters `key` and `what` only name the object and the value in warnings.
    """

    def __init__(self, kind: str, *, strict: bool, strict_values: bool) -> None:
        self._kind = kind
        self._own_strict = strict
        self._own_strict_values = strict_values
        # The option `strict` of the `join` or `connect` that got the kind last.
        self.is_process_strict = False
        self._warned: dict[str, set[str]] = {}

    @property
    def _strict(self) -> bool:
        return self._own_strict or self.is_process_strict

    @property
    def _strict_values(self) -> bool:
        return self._own_strict_values or self.is_process_strict

    def check_read_back(self, key: str, value: object, read: object) -> None:
        """Refuses `value` unless it is the same as `read`, which is what a reader would get."""
        comparison = ReadBack()
        comparison.check(value, read)
        for name in comparison.excluded:
            if self.is_first_warning("excluded", name):
                log.warning("%s %r: %s is excluded, so its value is not stored", self._kind, key, name)

    def check_arrival(self, key: str, what: str, value: object, read: object) -> None:
        """Like `check_read_back`, for an argument, a result or an entry.

        The declared type may change such a value by design. A harmless change is only logged, unless `strict_values` is
        set.
        """
        try:
            self.check_read_back(key, value, read)
        except BadValue as error:
            check_conversion(value, read)
            self._warn_or_refuse(key, what, "is changed by its declared type", error)

    def check_constraints(self, key: str, what: str, codec: RecordCodec, read: object) -> None:
        """Checks the constraints that decoding does not.

        Rows that are already stored may break them, so a violation is refused only with `strict_values`.
        """
        try:
            if codec.check is not None:
                codec.check(read)
        except BadValue as error:
            self._warn_or_refuse(key, what, "breaks its constraint", error)

    def _warn_or_refuse(self, key: str, what: str, problem: str, error: BadValue) -> None:
        if self._strict_values:
            raise error
        if self.is_first_warning(problem, what + INDEX.sub("[]", error.path)):
            message = "%s %r: %s%s %s: %s. strict_values=True refuses such values"
            log.warning(message, self._kind, key, what, error.path, problem, error)

    def carry(self, key: str, value: object, text: str, before: Node, decode: Callable[[str], object]) -> str:
        """Adds the unknown fields of `before` to `text`, which encodes `value`."""
        read = decode(text)

        def reads_the_same(row: str) -> bool:
            try:
                ReadBack().check(read, decode(marks_to_escapes(row)))
            except (BadValue, ObjectError):
                return False
            return True

        carry = Carry(before, outline(value, from_json(escapes_to_marks(text)), before.path, before.pattern))
        row = marks_to_escapes(carry.encode(reads_the_same))
        if carry.lost:
            self._report_loss(key, carry.lost)
        return row

    def _report_loss(self, key: str, lost: list[tuple[Node, str]]) -> None:
        paths = {f"{record.pattern}.{name}": f"{record.path}.{name:.64}" for record, name in lost}
        names: list[str] = []
        for pattern, path in paths.items():
            if self._strict or self.is_first_warning("lost", pattern):
                names.append(path)
            if len(names) == MAX_NAMED_FIELDS:
                break
        named = ", ".join(names)

        why = "its record was replaced or cannot be recognised; change records in place, or give list items an id"
        if self._strict:
            raise BadValue(f"it would lose a field that this code does not know ({named}): {why}")
        if named:
            message = (
                "%s %r: a turn drops a field that this code does not know (%s): %s. strict=True refuses such turns"
            )
            log.warning(message, self._kind, key, named, why)

    def is_first_warning(self, topic: str, name: str = "") -> bool:
        """Whether to warn about `name` under `topic`.

        It is `True` only the first time for each name, and for at most `MAX_WARNINGS` names per topic.
        """
        warned = self._warned.setdefault(topic, set())
        if name in warned or len(warned) >= MAX_WARNINGS:
            return False
        warned.add(name)
        return True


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
