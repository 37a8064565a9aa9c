"""Lets a release add an attribute to a class whose subclasses may already use that name for a field of their own."""

from collections.abc import Callable
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Shadowable(Generic[T]):
    """Like `property`, but an instance's own attribute of the same name takes its place.

    The package must not read such an attribute, since it may be the user's.
    """

    def __init__(self, compute: Callable[[Any], T]) -> None:
        self._compute = compute

    def __get__(self, instance: object, owner: type) -> T:
        # A dataclass would take whatever its base class gives here for the default of its own field.
        if instance is None:
            raise AttributeError(f"only an instance of {owner.__name__} has this attribute")
        return self._compute(instance)
