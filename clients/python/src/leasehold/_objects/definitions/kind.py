"""A kind of object with its methods, as a definition that any process can import."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from typing import Any, NoReturn, Protocol, TypeVar, TypeVarTuple, overload

from ..._core.errors import InvalidOption
from ..values.codec import Codec
from .definition import Definition
from .handle import Objects
from .method import Method
from ..owner.turn import Turn

T = TypeVar("T")
R = TypeVar("R")
Arguments = TypeVarTuple("Arguments")


class MethodDecorator(Protocol[T]):
    """What `Kind.method` returns if it is given only a name."""

    @overload
    def __call__(
        self, function: Callable[[Turn[T], *Arguments], Coroutine[Any, Any, R]], /
    ) -> Method[*Arguments, R]: ...
    @overload
    def __call__(self, function: Callable[[Turn[T], *Arguments], R], /) -> Method[*Arguments, R]: ...


class Unbound:
    """Implements `requests.Binding` for a kind that no process has yet."""

    def __init__(self, kind: str) -> None:
        self._kind = kind

    def _refuse(self) -> NoReturn:
        raise InvalidOption(f"kind {self._kind} is not in use; list it in `kinds` of leasehold.join or of connect")

    @property
    def requests(self) -> NoReturn:
        self._refuse()

    @property
    def store(self) -> NoReturn:
        self._refuse()


class Kind(Objects[T]):
    """A kind of object. Give it methods, and then list it in `kinds` of `join`, or of `connect` in a worker.

    It belongs to the process that got it last. What it has of `Objects` works only in an executor.
    """

    def __init__(
        self,
        name: str,
        *,
        initial: Callable[[], T],
        codec: Codec[T] | None = None,
        on_alarm: Callable[[str], object] | None = None,
        max_alarms: int = 256,
        migrate: Callable[[Any], object] | None = None,
        strict: bool = False,
        store_initial: bool = False,
        strict_values: bool = False,
    ) -> None:
        """Takes the options of [`Shards.objects`][leasehold.Shards.objects]. Raises `InvalidOption`.

        Args:
            name: 1 to 128 letters, digits, `.`, `_` or `-`.
            initial: Makes the state of a new object, and so decides its type.
            codec: Encodes and decodes a state of any other type.
            on_alarm: Is called with an object's key when its alarm is due.
            max_alarms: How many calls of `on_alarm` run at a time.
            migrate: Gets each row as JSON before it is decoded, to rename or remove fields.
            strict: Whether a turn that would lose an unknown field is refused.
            store_initial: Whether a new object's first turn stores it, even unchanged.
            strict_values: Refuses to write a value that breaks a constraint in a dataclass, a `TypedDict` or a
                parameter's default. Otherwise that is logged once.
        """
        definition = Definition(
            name,
            initial,
            codec,
            on_alarm,
            max_alarms,
            migrate=migrate,
            strict=strict,
            store_initial=store_initial,
            strict_values=strict_values,
        )
        super().__init__(Unbound(name), definition)

    @overload
    def method(self, function: Callable[[Turn[T], *Arguments], Coroutine[Any, Any, R]], /) -> Method[*Arguments, R]: ...
    @overload
    def method(self, function: Callable[[Turn[T], *Arguments], R], /) -> Method[*Arguments, R]: ...
    @overload
    def method(self, /, *, name: str) -> MethodDecorator[T]: ...
    def method(self, function: Callable[..., Any] | None = None, /, *, name: str | None = None) -> Any:
        """A decorator that makes a function a method. Its annotations are checked on each call.

        A plain `def` runs on the event loop, so it must not block. Such calls of one key share a commit. An
        `async def` may wait, for entries or for other services, and has a commit of its own.

        Args:
            function: Takes a `Turn`, and then positional parameters.
            name: Names the method in calls and in stored messages. Default: the function's name.
        """
        if function is None:
            return lambda function: self._add(function, name)
        return self._add(function, name)

    def _add(self, function: Callable[..., Any], name: str | None) -> Method[*tuple[Any, ...], Any]:
        if not callable(function):
            raise InvalidOption(f"method takes a function, not {function!r:.128}; give a name as name=")
        name = getattr(function, "__name__", "") if name is None else name
        method: Method[*tuple[Any, ...], Any] = Method(self._kind, name, function, lambda: self._runtime.requests)
        if self._kind.methods.setdefault(name, method) is not method:
            raise InvalidOption(f"{method} is defined already")
        return method

    def __repr__(self) -> str:
        return f"<Kind {self._kind.name}>"


def checked_kinds(kinds: Iterable[Kind[Any]]) -> list[Kind[Any]]:
    """Reads the types of their methods now, so that a bad one shows at the start."""
    listed = list(kinds) if isinstance(kinds, Iterable) else None
    if listed is None or not all(isinstance(kind, Kind) for kind in listed):
        raise InvalidOption("kinds must be a list of leasehold.Kind")
    for kind in listed:
        for method in kind._kind.methods.values():
            _ = method._types
    return listed
