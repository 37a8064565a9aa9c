"""Reads annotations: those that Python 3.14 evaluates late, and `type` aliases."""

import inspect
import sys
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations

    # An annotation may name a later class, or one that only a type checker imports.
    _SIGNATURE: dict[str, Any] = {"annotation_format": Format.FORWARDREF}

    def annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
        return get_annotations(function, format=Format.FORWARDREF)

else:
    _SIGNATURE: dict[str, Any] = {}

    def annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
        return getattr(function, "__annotations__", {})


def parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    return list(inspect.signature(function, **_SIGNATURE).parameters.values())


def resolved(hint: Any, scope: dict[str, Any] | None = None, *, extras: bool = False) -> Any:
    """`hint` with its names looked up in `scope`. `extras` keeps what `Annotated` adds."""
    annotated: Any = SimpleNamespace(__annotations__={"value": hint})
    return get_type_hints(annotated, scope, include_extras=extras)["value"]


def is_alias(hint: Any) -> bool:
    # Compare the class by name, because `typing_extensions` has its own `TypeAliasType`.
    return type(get_origin(hint) or hint).__name__ == "TypeAliasType"


def alias_value(hint: Any) -> Any:
    """What a `type` alias stands for, with its arguments filled in."""
    alias = get_origin(hint) or hint
    module = sys.modules.get(alias.__module__)
    value = resolved(alias.__value__, vars(module) if module else None, extras=True)
    given = dict(zip(alias.__type_params__, get_args(hint), strict=False))
    if isinstance(value, TypeVar):
        return given.get(value, Any)
    free = getattr(value, "__parameters__", ()) if alias.__type_params__ else ()
    return value[tuple(given.get(it, Any) for it in free)] if free else value


def has_extras(hint: Any, seen: tuple[Any, ...] = ()) -> bool:
    """Whether `hint` uses `Annotated`, not counting the fields of classes.

    `seen` has the aliases that are being expanded, because an alias may contain itself.
    """
    if is_alias(hint):
        return hint not in seen and has_extras(alias_value(hint), (*seen, hint))
    return hasattr(hint, "__metadata__") or any(has_extras(it, seen) for it in get_args(hint))
