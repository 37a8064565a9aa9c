"""Codecs, which convert between the service's values and JSON, and how they are derived from annotations.

`_derive` walks through a type, and builds its codec from the codecs of its parts. Each type is derived three times: an
exact codec refuses fields that a dataclass does not declare, a lenient one leaves them out, and a checking one also
tests constraints.
"""

import dataclasses
import importlib
import json
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Generic,
    Literal,
    NewType,
    NotRequired,
    Required,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)
from uuid import UUID

from .binary import BYTES
from .constraints import Constraint, is_constraint, with_field
from .hints import alias_value, is_alias
from .json import BadValue
from .read_back import ReadBack
from .records import UnknownAttribute, describe, record_of

T = TypeVar("T")
Convert = Callable[[Any], Any]


@dataclasses.dataclass(frozen=True)
class Codec(Generic[T]):
    """How the states of a kind are stored. Both functions run on the event loop, and raise to refuse a value."""

    encode: Callable[[T], object]
    """Returns a JSON value or bytes. An unchanged state must encode to the same value each time."""
    decode: Callable[[Any], T]
    """Makes a new state from what `encode` returned."""


@dataclasses.dataclass(frozen=True)
class RecordCodec(Codec[Any]):
    """The codec of a dataclass or a model. Its `decode` leaves out the fields that the class does not know."""

    models: tuple[Any, ...]
    """The Pydantic models in the type.

    A model does not validate assignments to its fields, so a state may have changed and still encode as before.
    """
    has_records: bool
    check: Convert | None
    """Raises `BadValue` for a decoded value that breaks a constraint which `decode` does not check."""


@dataclasses.dataclass(frozen=True)
class PlainCodec(Codec[Any]):
    """A codec that leaves some values as they are, in both directions.

    Containers do not call it for those values. They are most of a large state, and the calls would be most of its cost.
    """

    plain_types: frozenset[type]
    """The exact types of those values."""


class UnknownField(BadValue):
    """A row has a field that its dataclass lacks."""


@dataclasses.dataclass
class Deriving:
    """The settings for deriving one codec, and what has been found on the way."""

    skips_unknown: bool
    # Whether the value is an object's state. Only the other values (arguments, results and entries) may contain bytes.
    is_state: bool = True
    # Whether `encode` also checks constraints, and the fields of a TypedDict.
    checks: bool = False
    # The codecs of the classes and aliases that were met so far, since a type may contain itself.
    known: dict[object, Codec[Any]] = dataclasses.field(default_factory=dict)
    models: tuple[Any, ...] = ()
    has_dataclasses: bool = False
    has_checks: bool = False


def codec_of(state: object) -> Codec[Any] | None:
    """The codec for states like this one, or `None` for plain JSON. Raises `TypeError` if there is none."""
    if type(state) in (dict, list, str, int, float, bool, NoneType):
        return None
    if type(state) is bytes:
        return _instance_of(bytes)
    return _derive(type(state), Deriving(skips_unknown=False)) if record_of(state) is None else codec_for(type(state))


def codec_for(hint: Any, *, is_state: bool = True) -> RecordCodec:
    """The codec for values of the type `hint`. Raises `TypeError` if there is none.

    Its `decode` accepts stored records that have more fields than their classes declare.
    """
    deriving = Deriving(skips_unknown=False, is_state=is_state)
    exact = _derive(hint, deriving)
    lenient = _derive(hint, Deriving(skips_unknown=True, is_state=is_state))

    def decode(row: object) -> Any:
        # The lenient codec is slower, because it must try every member of a union. So it comes second.
        try:
            return exact.decode(row)
        except UnknownField:
            return lenient.decode(row)

    checking = Deriving(skips_unknown=False, is_state=is_state, checks=True)
    check = _derive(hint, checking).encode
    has_records = bool(deriving.models) or deriving.has_dataclasses
    return RecordCodec(exact.encode, decode, deriving.models, has_records, check if checking.has_checks else None)


def _derive(hint: Any, deriving: Deriving) -> Codec[Any]:
    origin = get_origin(hint) or hint
    arguments = get_args(hint)
    if hint in (Any, object):
        return _instance_of(object)
    if is_alias(hint):
        return deriving.known.get(hint) or _alias(hint, deriving)
    if origin in (Annotated, Required, NotRequired):
        return _annotated(hint, _derive(arguments[0], deriving), deriving)

    if is_typeddict(hint):
        return (deriving.known.get(hint) or _typed_dict(hint, deriving)) if deriving.checks else _instance_of(dict)
    if isinstance(hint, NewType):
        return _derive(hint.__supertype__, deriving)

    if origin is Literal:
        return _literal(arguments)
    if origin in (Union, UnionType):
        return _union(hint, [_derive(it, deriving) for it in arguments], deriving)
    if origin is tuple and arguments and arguments[-1] is not ...:
        return _tuple([_derive(it, deriving) for it in arguments])
    if origin in (list, tuple, set, frozenset):
        return _collection(origin, _derive(arguments[0] if arguments else Any, deriving))
    if origin is dict:
        key, value = arguments or (str, Any)
        return _dict(_key(key, deriving), _derive(value, deriving))

    if isinstance(hint, type) and dataclasses.is_dataclass(hint):
        return deriving.known.get(hint) or _dataclass(hint, deriving)
    if hasattr(hint, "model_validate_json"):
        deriving.models += (hint,)
        return _model(hint) if deriving.is_state else _model_with_bytes(hint)
    if hint is bytes and not deriving.is_state:
        return Codec(_bytes, _bytes)
    return _scalar(hint)


def _alias(hint: Any, deriving: Deriving) -> Codec[Any]:
    # The alias may contain itself, so a stand-in that forwards to its codec is registered first.
    deriving.known[hint] = Codec(lambda it: codec.encode(it), lambda it: codec.decode(it))
    codec: Codec[Any] = _derive(alias_value(hint), deriving)
    return codec


def _annotated(hint: Any, codec: Codec[Any], deriving: Deriving) -> Codec[Any]:
    if not deriving.checks or not any(map(is_constraint, get_args(hint)[1:])):
        return codec
    deriving.has_checks = True
    constraint = Constraint(hint)

    def encode(value: object) -> object:
        encoded = codec.encode(value)
        constraint.check(value)
        return encoded

    return Codec(encode, codec.decode)


def _typed_dict(cls: Any, deriving: Deriving) -> Codec[Any]:
    """The checking codec of a `TypedDict`. It changes nothing, and only checks the fields."""

    def check(value: Any) -> object:
        for name, part in _expect(dict, value).items():
            if name in fields:
                _part(".{}", name, fields[name].encode, part)
        return value

    fields: dict[str, Codec[Any]] = {}
    deriving.has_checks = True
    deriving.known[cls] = Codec(check, check)
    # A TypedDict is stored as plain JSON, so it may name types that have no codec. Such fields are not checked.
    with suppress(TypeError, NameError):
        for name, hint in get_type_hints(cls, include_extras=True).items():
            with suppress(TypeError, NameError):
                fields[name] = _derive(hint, dataclasses.replace(deriving, known=dict(deriving.known)))
    return deriving.known[cls]


def _key(hint: Any, deriving: Deriving) -> Codec[Any]:
    """The codec for the keys of a dict. JSON's keys are strings, so an `int` is written as text."""
    if is_alias(hint):
        return _key(alias_value(hint), deriving)
    if get_origin(hint) is Annotated:
        return _annotated(hint, _key(get_args(hint)[0], deriving), deriving)
    return _text(int, str, int) if hint is int else _derive(hint, deriving)


def _scalar(hint: Any) -> Codec[Any]:
    if hint in (str, bool, NoneType, None):
        return _instance_of(hint or NoneType)
    if hint in (int, float):
        return _number(hint)
    if hint in (datetime, date, time):
        return _text(hint, lambda value: value.isoformat(), hint.fromisoformat)
    if hint in (UUID, Decimal):
        return _text(hint, str, hint)
    if isinstance(hint, type) and issubclass(hint, Enum):
        return Codec(lambda value: _expect(hint, value).value, hint)
    raise TypeError(f"{hint!r} has no JSON form")


def _expect(wanted: type, value: Any) -> Any:
    if not isinstance(value, wanted):
        raise BadValue(f"expected {wanted.__name__}, not {type(value).__name__}")
    return value


def _part(step: str, name: object, convert: Convert, value: object) -> Any:
    """Converts a part of a container. `step` formats `name` for the path of an error."""
    try:
        return convert(value)
    except (ValueError, ArithmeticError) as error:
        bad = error if isinstance(error, BadValue) else BadValue(str(error))
        raise bad.within(step.format(name)) from None


def _plain_types(codec: Codec[Any]) -> frozenset[type]:
    return codec.plain_types if isinstance(codec, PlainCodec) else frozenset()


def _instance_of(wanted: type) -> Codec[Any]:
    def check(value: object) -> Any:
        return _expect(wanted, value)

    return PlainCodec(check, check, frozenset({wanted}))


def _bytes(value: object) -> Any:
    return bytes(value) if isinstance(value, BYTES) else _expect(bytes, value)


def _number(wanted: type) -> Codec[Any]:
    def convert(value: object) -> Any:
        if type(value) is wanted:
            return value
        # Other languages write 1.0 as 1, and 1000 as 1e3.
        if isinstance(value, bool) or not isinstance(value, int | float) or wanted(value) != value:
            raise BadValue(f"expected {wanted.__name__}, not {type(value).__name__}")
        return wanted(value)

    return PlainCodec(convert, convert, frozenset({wanted}))


def _text(wanted: type, write: Convert, parse: Convert) -> Codec[Any]:
    return Codec(lambda value: write(_expect(wanted, value)), lambda text: parse(_expect(str, text)))


def _literal(choices: tuple[object, ...]) -> Codec[Any]:
    def check(value: object) -> object:
        if value not in choices:
            raise BadValue(f"expected one of {choices}")
        return choices[choices.index(value)]

    return Codec(check, check)


def _union(hint: Any, choices: list[Codec[Any]], deriving: Deriving) -> Codec[Any]:
    if len(choices) == 2 and NoneType in get_args(hint):
        some = choices[1 - get_args(hint).index(NoneType)]
        return PlainCodec(
            lambda it: None if it is None else some.encode(it),
            lambda it: None if it is None else some.decode(it),
            _plain_types(some) | {NoneType},
        )

    def decode(value: object) -> Any:
        failure = BadValue
        for choice in choices:
            try:
                return choice.decode(value)
            except (ValueError, ArithmeticError) as error:
                if isinstance(error, UnknownField):
                    failure = UnknownField
        raise failure(f"expected {hint}")

    def encode(value: object) -> Any:
        # An instance of a subclass also fits the member for its base class. So prefer a member from which the value is
        # read back unchanged.
        failure = BadValue(f"expected {hint}")
        for choice in choices:
            try:
                encoded = choice.encode(value)
            except UnknownAttribute:
                raise
            except (ValueError, ArithmeticError):
                continue

            try:
                ReadBack().check(value, decode(encoded))
            except (ValueError, ArithmeticError) as error:
                failure = BadValue(f"it would be read as another member of {hint}, or as another value: {error}")
            else:
                return encoded
        raise failure

    return Codec(encode, (lambda row: _closest(hint, choices, row)) if deriving.skips_unknown else decode)


def _closest(hint: Any, choices: list[Codec[Any]], row: object) -> Any:
    """Decodes `row` as the union's member that drops the fewest of its fields. In a tie, the first member wins."""
    found: list[tuple[int, Any]] = []
    for choice in choices:
        with suppress(ValueError, ArithmeticError):
            value = choice.decode(row)
            kept: Any = choice.encode(value)
            # If the record shares no field with the row, the row probably belongs to a member of the union that this
            # release lacks.
            is_unrelated = isinstance(row, dict) and row and kept and row.keys().isdisjoint(kept)
            if not is_unrelated:
                found.append((_count_left_out(row, kept), value))
    if not found:
        raise BadValue(f"expected {hint}")
    _, closest = min(found, key=lambda it: it[0])
    return closest


def _count_left_out(row: object, kept: object) -> int:
    if isinstance(row, dict) and isinstance(kept, dict):
        return sum(_count_left_out(part, kept[key]) if key in kept else 1 for key, part in row.items())
    return sum(map(_count_left_out, row, kept)) if isinstance(row, list) and isinstance(kept, list) else 0


def _tuple(parts: list[Codec[Any]]) -> Codec[Any]:
    def each(converters: list[Convert], values: Any) -> list[Any]:
        if len(values) != len(parts):
            raise BadValue(f"expected {len(parts)} items, not {len(values)}")
        return [_part("[{}]", at, converters[at], value) for at, value in enumerate(values)]

    encoders = [it.encode for it in parts]
    decoders = [it.decode for it in parts]
    return Codec(lambda it: each(encoders, _expect(tuple, it)), lambda it: tuple(each(decoders, _expect(list, it))))


def _collection(wanted: type, item: Codec[Any]) -> Codec[Any]:
    plain = _plain_types(item)

    def each(convert: Convert, values: Any) -> list[Any]:
        return [it if type(it) in plain else _part("[{}]", at, convert, it) for at, it in enumerate(values)]

    def encode(values: object) -> list[Any]:
        items = each(item.encode, _expect(wanted, values))
        return sorted(items, key=repr) if wanted in (set, frozenset) else items

    return Codec(encode, lambda values: wanted(each(item.decode, _expect(list, values))))


def _dict(key: Codec[Any], value: Codec[Any]) -> Codec[Any]:
    plain_keys = _plain_types(key)
    plain_values = _plain_types(value)

    def each(of_key: Convert, of_value: Convert, pairs: object) -> dict[Any, Any]:
        converted = {}
        for name, part in _expect(dict, pairs).items():
            new_name = name if type(name) in plain_keys else of_key(name)
            converted[new_name] = part if type(part) in plain_values else _part("[{!r:.64}]", name, of_value, part)
        return converted

    return Codec(lambda it: each(key.encode, value.encode, it), lambda it: each(key.decode, value.decode, it))


def _dataclass(cls: Any, deriving: Deriving) -> Codec[Any]:
    fields: dict[str, Codec[Any]] = {}
    plain: dict[str, frozenset[type]] = {}
    record = describe(cls)
    assert record is not None
    outside_init = {it.name for it in dataclasses.fields(cls) if not it.init}
    skips_unknown = deriving.skips_unknown and getattr(cls, "__pydantic_config__", {}).get("extra") != "forbid"

    def encode(state: object) -> dict[str, Any]:
        if type(state) is not cls:
            raise BadValue(f"expected {cls.__name__}, not {type(state).__name__}")

        row = {}
        for name, plain_types in plain.items():
            value = getattr(state, name)
            row[name] = value if type(value) in plain_types else _part(".{}", name, fields[name].encode, value)

        # A misspelt field leaves the row unchanged, and an unchanged state is not read back. So look for one here.
        if record.has_new_attributes(state):
            record.check_attributes(state, decode(row))
        return row

    def decode(row: Any) -> Any:
        if not _expect(dict, row).keys() <= fields.keys():
            if not skips_unknown:
                unknown = row.keys() - fields.keys()
                raise UnknownField(f"{cls.__name__} has no field {min(unknown)!r:.64}")
            row = {name: value for name, value in row.items() if name in fields}

        values = {}
        later = {}
        for name, value in row.items():
            decoded = value if type(value) in plain[name] else _part(".{}", name, fields[name].decode, value)
            if name in outside_init:
                later[name] = decoded
            else:
                values[name] = decoded

        try:
            state = cls(**values)
        except TypeError as error:
            raise BadValue(str(error)) from error
        for name, value in later.items():
            object.__setattr__(state, name, value)
        return state

    # The codec is registered before those of its fields are derived, since the class may contain itself.
    deriving.known[cls] = Codec(encode, decode)
    deriving.has_dataclasses = True
    checks = deriving.checks and not hasattr(cls, "__pydantic_fields__")  # Pydantic's dataclasses check themselves.
    hints = get_type_hints(cls, localns={cls.__name__: cls} | _inner_classes(cls), include_extras=checks)
    for field in dataclasses.fields(cls):
        try:
            fields[field.name] = _derive(with_field(hints[field.name], field.default if checks else None), deriving)
        except TypeError as error:
            raise TypeError(f"{cls.__name__}.{field.name}: {error}") from None
        plain[field.name] = _plain_types(fields[field.name])
    return deriving.known[cls]


def _inner_classes(cls: type) -> dict[str, type]:
    return {name: value for name, value in vars(cls).items() if isinstance(value, type)}


def _model(cls: Any) -> Codec[Any]:
    def decode(row: object) -> Any:
        # Validate from JSON text, because a strict model accepts a string for a date only in JSON mode.
        return cls.model_validate_json(json.dumps(row))

    def encode(state: Any) -> Any:
        return _expect(cls, state).model_dump(mode="json", by_alias=True, round_trip=True, warnings=False)

    return Codec(encode, decode)


def _model_with_bytes(cls: Any) -> Codec[Any]:
    """The codec of a model outside a state, which may contain bytes.

    Pydantic writes bytes as text, and fails unless they are UTF-8. If it fails, this codec keeps them as bytes instead.
    """
    as_json = _model(cls)

    def encode(value: Any) -> Any:
        try:
            return as_json.encode(value)
        except ValueError:
            dumped = _expect(cls, value).model_dump(by_alias=True, round_trip=True, warnings=False)
            plain = _json_around_bytes(dumped)
            if not _has_bytes(plain):
                raise
            return plain

    def decode(row: object) -> Any:
        try:
            return as_json.decode(row)
        except TypeError:
            if not _has_bytes(row):
                raise
            return cls.model_validate(row, strict=False)

    return Codec(encode, decode)


def _json_around_bytes(dumped: object) -> Any:
    """Converts a dumped model to JSON values, but leaves its bytes as they are."""
    jsonable = importlib.import_module("pydantic_core").to_jsonable_python
    if isinstance(dumped, dict):
        return dict(zip(jsonable(dict.fromkeys(dumped)), map(_json_around_bytes, dumped.values()), strict=True))
    if isinstance(dumped, list | tuple | set | frozenset):
        return list(map(_json_around_bytes, dumped))
    return bytes(dumped) if isinstance(dumped, BYTES) else jsonable(dumped)


def _has_bytes(plain: object) -> bool:
    if isinstance(plain, dict | list):
        return any(map(_has_bytes, plain.values() if isinstance(plain, dict) else plain))
    return isinstance(plain, bytes)
