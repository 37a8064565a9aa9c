"""M1: a function that is one turn of an object, and can be called from anywhere."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import cached_property
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Generic, TypeVar, TypeVarTuple, get_type_hints

from .._core.channel import Message
from .._core.errors import InvalidOption
from .calls import Call, bad_argument, method_line
from .definition import NAME, Definition
from .json import BadValue, from_json
from .requests import DEFAULT_TIMEOUT_S, Requests
from .values import Values

Arguments = TypeVarTuple("Arguments")
R = TypeVar("R")

POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)


class Method(Generic[*Arguments, R]):
    """A method of a kind. `Kind.method` makes it. Call it, or give it to `Turn.send`."""

    def __init__(
        self, kind: Definition, name: str, function: Callable[..., Any], requests: Callable[[], Requests]
    ) -> None:
        if not isinstance(name, str) or not NAME.fullmatch(name):
            raise InvalidOption(f"a method's name must be 1 to 128 letters, digits, '.', '_' or '-', not {name!r}")
        self._kind, self._requests = kind, requests
        self.name = name
        """Its name in calls and in stored messages."""
        self.function = function
        """The plain function, which another method can run within its own turn."""
        parameters = list(inspect.signature(function).parameters.values())
        if not parameters or any(it.kind not in POSITIONAL for it in parameters):
            raise InvalidOption(f"{self}: a method takes a turn, and then only positional parameters")
        self._parameters = [it.name for it in parameters[1:]]
        self._required = sum(it.default is it.empty for it in parameters[1:])
        self._is_async = inspect.iscoroutinefunction(function)

    async def call(
        self,
        key: str,
        /,
        *arguments: *Arguments,
        idempotency_key: str | None = None,
        timeout: float = DEFAULT_TIMEOUT_S,
    ) -> R:
        """Runs the method once on the object `key`, wherever that is, and returns when its turn is durable.

        Raises `Rejected` or `MethodError` for the method's own error, `NotRun` if it has not run and never will, and
        `OutcomeUnknown` otherwise. Inside a turn, use `Turn.send`.

        Args:
            key: The object's key.
            *arguments: The method's arguments after its turn. As JSON, they have 1 MiB at most.
            idempotency_key: Another call of this method and object under it gets the same outcome for a day, also an
                error. 1 to 256 bytes.
            timeout: For how many seconds it is repeated through moves and crashes. At most an hour.
        """
        result: R = await self._call(key, arguments).with_options(idempotency_key, timeout).run()
        return result

    def call_blocking(
        self,
        key: str,
        /,
        *arguments: *Arguments,
        idempotency_key: str | None = None,
        timeout: float = DEFAULT_TIMEOUT_S,
    ) -> R:
        """Like `call`, for a thread or other code without an event loop.

        Args:
            key: The object's key.
            *arguments: The method's arguments after its turn.
            idempotency_key: Keeps the outcome for a day, as in `Method.call`.
            timeout: For how many seconds it is repeated through moves and crashes.
        """
        result: R = self._call(key, arguments).with_options(idempotency_key, timeout).run_blocking()
        return result

    def _call(self, key: str, arguments: tuple[object, ...]) -> Call:
        return Call(self._requests(), self._line(key, arguments), self._types[1])

    @cached_property
    def _types(self) -> tuple[list[Values], Values]:
        """Of the parameters and of the result. They are read late, since they may name a later class."""
        function = inspect.unwrap(self.function)
        annotations, scope = getattr(function, "__annotations__", {}), getattr(function, "__globals__", {})

        def values(name: str) -> Values:
            try:
                one: Any = SimpleNamespace(__annotations__={name: annotations.get(name, Any)})
                return Values(get_type_hints(one, scope, include_extras=True)[name])
            except (TypeError, NameError) as error:
                raise InvalidOption(f"{self}: the type of {name}: {error}") from error

        return [values(name) for name in self._parameters], values("return")

    def _line(self, key: str, arguments: tuple[object, ...]) -> Message:
        return method_line(self._kind.name, key, self.name, self._converted(Values.to_plain, arguments))

    def _arguments(self, text: str) -> list[Any]:
        try:
            return self._converted(Values.from_plain, from_json(text))
        except (ValueError, RecursionError) as error:
            raise bad_argument(f"{self}: the arguments cannot be read: {error}") from error

    def _converted(self, convert: Callable[[Values, object], Any], arguments: Any) -> list[Any]:
        names, converted = self._parameters, []
        if len(arguments) < self._required:
            raise bad_argument(f"{self}: the argument {names[len(arguments)]} is missing")
        if len(arguments) > len(names):
            raise bad_argument(f"{self} takes {len(names)} arguments ({', '.join(names)}), not {len(arguments)}")
        for name, values, argument in zip(names, self._types[0], arguments, strict=False):
            try:
                converted.append(convert(values, argument))
            except BadValue as error:
                raise bad_argument(f"{self}: {name}{error.path}: {error}") from error
        return converted

    if not TYPE_CHECKING:  # A type checker must go on refusing it.

        def __call__(self, *_: object, **__: object) -> None:
            raise TypeError(f"{self} is a method: use .call(key, …), turn.send, or .function(turn, …) within a turn")

    def __str__(self) -> str:
        return f"{self._kind.name}.{self.name}"

    def __repr__(self) -> str:
        return f"<Method {self}>"
