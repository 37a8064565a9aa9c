"""What dataclasses and Pydantic models say about their fields. The package does not import Pydantic."""

import copy
import dataclasses
import inspect
from collections.abc import Callable
from functools import lru_cache
from types import SimpleNamespace
from typing import Any

from .hints import parameters_of
from .json import BadValue

MAX_CLASSES = 1024
# What a validator gets if it asks for Pydantic's `ValidationInfo`.
VALIDATION_INFO = SimpleNamespace(context=None, config=None, mode="json", data={}, field_name=None)


class UnknownAttribute(BadValue):
    """An instance has an attribute that is no field of its class, and so would not be stored."""


@dataclasses.dataclass(frozen=True, slots=True)
class Record:
    """The fields of one class."""

    fields: dict[str, Any]
    """Each attribute, with its `FieldInfo` if it has one."""
    attributes: dict[str, str]
    """Each key that the class reads or writes, with its attribute."""
    config: dict[str, Any]
    hooks: list[tuple[str, Callable[..., Any]]]
    """The validators that see a row before the fields do, with their modes, in the order in which they run."""
    accepted: set[str]
    """The attributes that an instance may have: the fields, and those that `check_attributes` has accepted so far."""

    def has_new_attributes(self, value: object) -> bool:
        return not self.accepted.issuperset(getattr(value, "__dict__", ()))

    def check_attributes(self, value: object, read: object) -> None:
        """Refuses an attribute of `value` that is no field. `read` is what its reader would get.

        Three sorts are accepted: a private one, one that the class sets by itself, and one that belongs to a descriptor
        such as `cached_property`.
        """
        for name in sorted(vars(value).keys() - self.accepted):
            declared = inspect.getattr_static(type(value), name, None)
            is_cached = hasattr(declared, "__get__") and not inspect.isfunction(declared)
            if not (name.startswith("_") or name in vars(read) or is_cached):
                advice = "correct the name, declare the field with a type, or begin its name with _"
                raise UnknownAttribute(f"{type(value).__name__} has no such field; {advice}").within(f".{name:.64}")
            self.accepted.add(name)

    def excludes(self, name: str, value: object) -> bool:
        """Whether the user has excluded the field `name` from encoding, always or for this value."""
        info = self.fields.get(name)
        condition = getattr(info, "exclude_if", None)
        return bool(getattr(info, "exclude", False) or (condition and condition(value)))

    def build(self, cls: Any, values: dict[str, Any]) -> object:
        """Builds an instance of `cls` directly from `values`, without JSON.

        Returns `None` if the class refuses them.
        """
        try:
            values = copy.deepcopy(values)
            if hasattr(cls, "__pydantic_root_model__"):
                by_key = {[*_keys_read(self.fields[name]), name][0]: value for name, value in values.items()}
                return cls.model_validate(values["root"] if cls.__pydantic_root_model__ else by_key)
            return cls(**{it.name: values[it.name] for it in dataclasses.fields(cls) if it.init})
        except Exception:  # noqa: BLE001 - the caller then reports the difference that it has found
            return None

    def after_hooks(self, row: object) -> object:
        """Runs the model's `hooks` on a copy of `row`.

        If a hook fails outside Pydantic, `row` is returned unchanged.
        """
        try:
            left = copy.deepcopy(row) if self.hooks else row
            for mode, hook in self.hooks:
                left = _run(mode, hook, left)
        except Exception:  # noqa: BLE001
            return row
        return left


def record_of(value: object) -> Record | None:
    """The fields of a dataclass or a model, and `None` for any other value."""
    cls: Any = type(value)
    return describe(cls)


@lru_cache(MAX_CLASSES)
def describe(cls: Any) -> Record | None:
    """Like `record_of`, for a class."""
    if hasattr(cls, "model_validate_json"):
        fields = dict(cls.model_fields)
        config = cls.model_config
    elif dataclasses.is_dataclass(cls):
        described = getattr(cls, "__pydantic_fields__", {})
        fields = {it.name: described.get(it.name) for it in dataclasses.fields(cls)}
        config = getattr(cls, "__pydantic_config__", {})
    else:
        return None

    attributes = {key: name for name, info in fields.items() for key in (name, *_keys_read(info))}
    attributes |= {key: name for name, info in fields.items() if (key := getattr(info, "serialization_alias", None))}

    declared = getattr(cls, "__pydantic_decorators__", None)
    validators = [*declared.root_validators.values(), *declared.model_validators.values()] if declared else []
    hooks = [(it.info.mode, it.func) for it in reversed(validators) if it.info.mode in ("before", "wrap")]
    return Record(fields, attributes, config, hooks, set(fields))


def _keys_read(info: Any) -> list[str]:
    """The keys from which Pydantic reads a field that has a validation alias."""
    alias: Any = getattr(info, "validation_alias", None)
    return [it if isinstance(it, str) else it.path[0] for it in getattr(alias, "choices", [alias]) if it is not None]


class _Reached(BaseException):
    """Ends a wrapping validator when it hands the row on."""


def _hand_on(row: object, *_: object) -> None:
    raise _Reached(row)


def _run(mode: str, hook: Callable[..., Any], row: object) -> object:
    """Runs one validator on `row`, and returns what it would pass on to the model's fields."""
    arguments: list[object] = [row, _hand_on] if mode == "wrap" else [row]
    required = [it for it in parameters_of(hook) if it.default is it.empty]
    if len(required) > len(arguments):
        arguments.append(VALIDATION_INFO)
    try:
        return hook(*arguments)
    except _Reached as reached:
        return reached.args[0]
