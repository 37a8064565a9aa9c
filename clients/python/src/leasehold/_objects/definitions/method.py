"""M1: a function that is one turn of an object, and can be called from anywhere."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, Any, Generic, TypeVar, TypeVarTuple

from ..._core.channel import Message
from ..._core.errors import InvalidOption
from ..caller.calls import Call, bad_argument, method_line
from ..values.constraints import is_field
from .definition import NAME, Definition
from ..values.hints import annotations_of, parameters_of, resolved
from ..values.json import BadValue, from_json
from ..caller.requests import DEFAULT_TIMEOUT_S, Requests
from ..values.typed import Values, converted

Arguments = TypeVarTuple("Arguments")
R = TypeVar("R")

POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)


def _default(default: Any) -> Any:
    """Python would pass a `Field(5)` itself, and not its 5."""
    return (
        default.get_default(call_default_factory=True) if is_field(default) and not default.is_required() else default
    )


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
        parameters = parameters_of(function)
        if not parameters or any(it.kind not in POSITIONAL for it in parameters):
            raise InvalidOption(f"{self}: a method takes a turn, and then only positional parameters")
        self._parameters = [it.name for it in parameters[1:]]
        self._defaults = [it.default for it in parameters[1:]]
        self._has_fields = any(map(is_field, self._defaults))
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
        annotations, scope = annotations_of(function), getattr(function, "__globals__", {})

        def values(name: str, default: object = None) -> Values:
            try:
                return Values(resolved(annotations.get(name, Any), scope, extras=True), default)
            except (TypeError, NameError) as error:
                raise InvalidOption(f"{self}: the type of {name}: {error}") from error

        return list(map(values, self._parameters, self._defaults)), values("return")

    def _line(self, key: str, arguments: tuple[object, ...]) -> Message:
        def encode(values: Values, argument: object, name: str) -> str:
            return values.encode(argument, self._kind.rules, key, f"{self.name}({name})")

        for at in range(len(arguments), len(self._defaults)) if self._has_fields else ():
            if is_field(default := self._defaults[at]) and default.is_required():
                raise bad_argument(f"{self}: the argument {self._parameters[at]} is missing")
        return method_line(self._kind.name, key, self.name, self._converted(encode, arguments))

    def _arguments(self, run: Message) -> list[Any]:
        def decode(values: Values, plain: object, name: str) -> Any:
            argument = values.from_plain(plain)
            # A caller may lack this definition. A message is stored already, and must be delivered.
            if "message" not in run:
                values.check_constraints(argument, self._kind.rules, run["key"], f"{self.name}({name})")
            return argument

        try:
            given = self._converted(decode, from_json(run["args"]))
            return (
                given + [converted(_default, it) for it in self._defaults[len(given) :]] if self._has_fields else given
            )
        except (ValueError, RecursionError) as error:
            raise bad_argument(f"{self}: the arguments cannot be read: {error}") from error

    def _converted(self, convert: Callable[[Values, object, str], Any], arguments: Any) -> list[Any]:
        names, results = self._parameters, []
        if len(arguments) < self._required:
            raise bad_argument(f"{self}: the argument {names[len(arguments)]} is missing")
        if len(arguments) > len(names):
            raise bad_argument(f"{self} takes {len(names)} arguments ({', '.join(names)}), not {len(arguments)}")
        for name, values, argument in zip(names, self._types[0], arguments, strict=False):
            try:
                results.append(convert(values, argument, name))
            except BadValue as error:
                raise bad_argument(f"{self}: {name}{error.path}: {error}") from error
        return results

    if not TYPE_CHECKING:  # A type checker must go on refusing it.

        def __call__(self, *_: object, **__: object) -> None:
            raise TypeError(f"{self} is a method: use .call(key, …), turn.send, or .function(turn, …) within a turn")

    def __str__(self) -> str:
        return f"{self._kind.name}.{self.name}"

    def __repr__(self) -> str:
        return f"<Method {self}>"
