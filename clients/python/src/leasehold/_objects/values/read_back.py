"""Compares a value with what its JSON would be read back as, so that nothing is lost silently.

Throughout, `meant` is the value that is written, and `read` is what decoding gives. `owner` describes the class of the
nearest record around them.
"""

from collections import deque
from collections.abc import Iterable
from datetime import datetime, time
from decimal import Decimal
from enum import Enum
from typing import Any

from .json import BadValue
from .records import Record, record_of

SCALARS = frozenset((str, int, float, bool, type(None)))
CONTAINERS = (dict, list, tuple, deque, set | frozenset)


class ReadBack:
    """One comparison. It does not rely on `==`, which names no differing field, and which any class can redefine."""

    def __init__(self) -> None:
        self.excluded: list[str] = []
        """The fields that differ because the user has excluded them, as `Class.field`."""

    def check(self, meant: Any, read: Any, owner: Record | None = None) -> None:
        """Raises `BadValue` with the path of the first difference."""
        cls = type(meant)
        if isinstance(meant, datetime | time):
            _check_zone(meant, read)
        if cls is not type(read) and not _are_like_containers(meant, read):
            if self._may_stand_for(meant, read, owner):
                return
            raise BadValue(f"this {cls.__name__} would be read back as {type(read).__name__}")

        if record := record_of(meant):
            self._fields(record, meant, read)
        elif isinstance(meant, list | tuple | deque) and len(meant) == len(read):
            self._parts("[{}]", range(len(meant)), meant, read, owner)
        elif isinstance(meant, dict) and meant.keys() == read.keys():
            self._members(meant, read, owner)
            self._parts("[{!r:.64}]", meant, meant.values(), map(read.get, meant), owner)
        elif not _is_equal(meant, read):
            raise BadValue("it would be read back as another value")
        elif isinstance(meant, set | frozenset):
            self._members(meant, read, owner)

    def _may_stand_for(self, meant: Any, read: Any, owner: Record | None) -> bool:
        """Whether `read` is as good as `meant`, although it has another type."""
        if isinstance(meant, Enum) and owner is not None and owner.config.get("use_enum_values"):
            return bool(meant.value == read)
        return record_of(meant) is None and (meant == read) is True

    def _members(self, meant: Iterable[Any], read: Iterable[Any], owner: Record | None) -> None:
        """Compares the members of two equal sets, or the keys of two dicts. Equal members may differ in type."""
        if {*map(type, meant), *map(type, read)} != {str}:
            read_members = {it: it for it in read}
            self._parts("[{!r:.64}]", meant, meant, map(read_members.get, meant), owner)

    def _parts(
        self, step: str, names: Iterable[Any], meant: Iterable[Any], read: Iterable[Any], owner: Record | None
    ) -> None:
        for name, one, other in zip(names, meant, read, strict=True):
            if type(one) in SCALARS and type(one) is type(other) and one == other:
                continue
            try:
                self.check(one, other, owner)
            except BadValue as error:
                raise error.within(step.format(name)) from None

    def _fields(self, record: Record, meant: Any, read: Any) -> None:
        if record.has_new_attributes(meant):
            record.check_attributes(meant, read)

        changed: dict[str, BadValue] = {}
        for name in record.fields:
            one = getattr(meant, name, None)
            other = getattr(read, name, None)
            if type(one) in SCALARS and type(one) is type(other) and one == other:
                continue
            try:
                self.check(one, other, record)
            except BadValue as error:
                if record.excludes(name, one):
                    self.excluded.append(f"{type(meant).__name__}.{name}")
                else:
                    changed[name] = error.within(f".{name}")

        if changed:
            self._check_normalised(record, meant, read, changed)
        if extra := getattr(meant, "__pydantic_extra__", None):
            self.check(extra, read.__pydantic_extra__, record)

    def _check_normalised(self, record: Record, meant: Any, read: Any, changed: dict[str, BadValue]) -> None:
        """Raises the error of a `changed` field, unless the class itself normalises the field in that way.

        Such a change is accepted on two conditions. The class must make the same change when it is built directly,
        without JSON. And the changed value must stay as it is when the class is built from it again.
        """
        settled = {name: getattr(read, name, None) for name in record.fields}
        # Build the record once from the written values, and once from the values that were read back. Both records must
        # have the values that were read back.
        for values in (settled | {name: getattr(meant, name, None) for name in changed}, settled):
            built = record.build(type(meant), values)
            for name, error in changed.items():
                if built is None:
                    raise error
                # If the class has left the written value alone, the change comes from JSON. Fail at once, because
                # comparing the part again at each level of nesting would take exponential time.
                if values is not settled and _is_unchanged(getattr(built, name, None), values[name]):
                    raise error
                try:
                    self.check(getattr(built, name, None), settled[name], record)
                except BadValue:
                    raise error from None


def _check_zone(meant: datetime | time, read: object) -> None:
    """Refuses a time whose zone has rules, such as summer time, unless the reader gets that zone too.

    JSON keeps only the offset. Such a time would read back as equal, and give another result once a day is added.
    """
    zone = meant.tzinfo
    if zone is None or zone.utcoffset(None) is not None or str(getattr(read, "tzinfo", None)) == str(zone):
        return
    advice = "convert the time with astimezone(UTC), and keep the zone's name in a field of its own"
    raise BadValue(f"its time zone {zone} would be lost; {advice}")


def _is_unchanged(built: object, given: object) -> bool:
    return type(built) is type(given) and (built == given) is True


def _are_like_containers(meant: object, read: object) -> bool:
    """Whether both are the same sort of container, as a `Counter` and a `dict` are. Their parts then decide."""
    return record_of(meant) is None and any(isinstance(meant, it) and isinstance(read, it) for it in CONTAINERS)


def _is_equal(meant: Any, read: Any) -> bool:
    """Whether two values of one type are equal. If the type defines no plain `==`, its serializer is trusted."""
    if (meant == read) is not False:
        return True
    if isinstance(meant, datetime):
        # In the hour that repeats when clocks go back, Python treats times as unequal unless they share one `tzinfo`.
        return bool(meant.isoformat() == read.isoformat())
    if isinstance(meant, Decimal):
        return meant.is_nan() and read.is_nan()
    return meant.__eq__(read) is NotImplemented and not isinstance(meant, Enum)
