"""Checks Pydantic's constraints in places where Pydantic does not, such as the fields of a plain dataclass."""

import importlib
from functools import cached_property
from typing import Annotated, Any

from .json import BadValue


def is_constraint(extra: object) -> bool:
    """Whether this part of an `Annotated` is meant for Pydantic."""
    return any(it.__module__.partition(".")[0] in ("pydantic", "annotated_types") for it in type(extra).__mro__)


def is_field(default: object) -> bool:
    """Whether a default is Pydantic's `Field(...)`."""
    return is_constraint(default) and hasattr(default, "is_required")


def with_field(hint: Any, default: Any) -> Any:
    """Adds the constraints of a default such as `Field(gt=0)`."""
    return Annotated[hint, *default.metadata] if is_field(default) and default.metadata else hint


class Constraint:
    def __init__(self, annotated: Any) -> None:
        self._annotated = annotated

    @cached_property
    def _adapter(self) -> Any:
        pydantic = importlib.import_module("pydantic")
        try:
            return pydantic.TypeAdapter(self._annotated)
        except pydantic.PydanticUserError:  # Pydantic does not know every type that has a codec here.
            return pydantic.TypeAdapter(Annotated[Any, *self._annotated.__metadata__])

    def check(self, value: object) -> None:
        """Raises `BadValue` if `value` breaks the constraint. The message does not quote the value."""
        try:
            self._adapter.validate_python(value)
        except Exception as error:  # A user's validator may raise anything.
            listed = getattr(error, "errors", None)
            raise BadValue(listed()[0]["msg"] if callable(listed) else f"it cannot be checked: {error!r}") from error
