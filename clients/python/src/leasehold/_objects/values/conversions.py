"""Checks that encoding and decoding by a declared type changes a value only in harmless ways.

A declared type may change an argument, a result or an entry by design, as when it rounds a number. Three changes are
never accepted: a secret that would arrive as its mask of asterisks, a value that would arrive as another member of a
union, and a field that is written under a name that its class does not read.

Throughout, `meant` is the value that is written, and `read` is what a reader would get.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, NewType, Union, get_args, get_origin

from .hints import alias_value, is_alias
from .json import BadValue
from .records import Record, record_of

MASK = "**********"
COLLECTIONS = (list, tuple, deque, set, frozenset)

# One part of a value: its step in the path, what is written there, what is read there, and the annotation of the
# nearest field.
Part = tuple[str, object, object, object]


def check_conversion(meant: Any, read: Any, hint: object = Any) -> None:
    """Raises `BadValue` if any part of `meant` is read as a mask or as another variant, or cannot be read."""
    if _is_masked(meant, read):
        raise BadValue("this secret would be read back as its mask")
    if type(meant) is not type(read) and _is_other_variant(meant, read, hint):
        raise BadValue(f"this {type(meant).__name__} would be read back as {type(read).__name__}")
    for step, one, other, declared in _parts(meant, read, hint):
        try:
            check_conversion(one, other, declared)
        except BadValue as error:
            raise error.within(step) from None


def _is_masked(meant: Any, read: Any) -> bool:
    """Whether `meant` or `read` is one of Pydantic's secrets, and the reader would get its mask as the value."""
    written, got = (it.get_secret_value() if hasattr(it, "get_secret_value") else it for it in (meant, read))
    if written is meant and got is read:
        return False
    return bool(got) and got != written and str(got) in (MASK, str(read if written is meant else meant))


def _is_other_variant(meant: object, read: object, hint: object) -> bool:
    if record_of(meant) and record_of(read) and not isinstance(meant, type(read)):
        return True
    if meant is None or read is None or (meant == read) is True:
        return False
    return any(it in type(meant).__mro__ and not isinstance(read, it) for it in _variants(hint))


def _variants(hint: Any, is_in_union: bool = False, aliases: tuple[object, ...] = ()) -> Iterable[Any]:
    """The classes between which the unions in `hint` choose. An alias may contain itself."""
    origin = get_origin(hint) or hint
    inner = get_args(hint)
    if is_alias(hint):
        inner = () if origin in aliases else (alias_value(hint),)
        aliases = (*aliases, origin)
    elif isinstance(hint, NewType):
        inner = (hint.__supertype__,)
    elif origin is Annotated:
        inner = inner[:1]
    elif origin is Literal:
        inner = tuple(map(type, inner))
    elif origin in (Union, UnionType):
        is_in_union |= sum(it is not NoneType for it in inner) > 1
    elif is_in_union:
        yield origin
    for part in inner:
        yield from _variants(part, is_in_union, aliases)


def _parts(meant: Any, read: Any, hint: object) -> Iterable[Part]:
    """Pairs each part of `read` with the part of `meant` that it came from.

    A part whose source is not known is paired with `None`, because it must still be checked for being a mask.
    """
    if record := record_of(read):
        yield from _fields(record, meant, read)
    elif getattr(type(meant), "__pydantic_root_model__", False):
        yield ".root", meant.root, read, Any
    elif isinstance(read, Mapping) and (record := record_of(meant)):
        for key, part in read.items():
            yield f".{key}", getattr(meant, record.attributes.get(key, str(key)), None), part, Any
    elif isinstance(read, Mapping):
        written = meant if isinstance(meant, Mapping) else {}
        # Keys that are not strings change in encoding, but keep their order.
        keys = written if len(written) == len(read) and written.keys() != read.keys() else read
        for key, (read_key, part) in zip(keys, read.items(), strict=True):
            yield f"[{key!r:.64}]", key, read_key, hint
            yield f"[{key!r:.64}]", written.get(key), part, hint
    elif isinstance(read, COLLECTIONS):
        for (at, one), other in _items(meant, read):
            yield f"[{at}]", one, other, hint


def _fields(record: Record, meant: Any, read: Any) -> Iterable[Part]:
    for name, info in record.fields.items():
        one = meant.get(name) if isinstance(meant, Mapping) else getattr(meant, name, None)
        other = getattr(read, name, None)
        if record.excludes(name, one):
            continue

        has_two_names = info is not None and info.serialization_alias != info.validation_alias
        is_unread = has_two_names and name not in getattr(read, "model_fields_set", ())
        if is_unread and hasattr(meant, name) and (one == other) is False:
            raise BadValue("it is written under a name that its class does not read").within(f".{name}")
        yield f".{name}", one, other, info.annotation if info else read.__dataclass_fields__[name].type
    yield "", getattr(meant, "__pydantic_extra__", None), getattr(read, "__pydantic_extra__", None), Any


def _items(meant: Any, read: Any) -> Iterable[tuple[tuple[int, object], object]]:
    """Each written item and its index, with the item that is read. A set or a serializer may change the order."""
    if not isinstance(meant, COLLECTIONS) or len(meant) != len(read):
        meant = [None] * len(read)
    elif isinstance(read, set | frozenset) or sorted(map(repr, meant)) == sorted(map(repr, read)):
        return zip(sorted(enumerate(meant), key=lambda it: repr(it[1])), sorted(read, key=repr), strict=True)
    return zip(enumerate(meant), read, strict=True)
