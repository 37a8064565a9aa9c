"""The parameters, the result and the refusal of a method or a task, and the checks on their values."""

import inspect
from collections.abc import Callable
from functools import cached_property
from typing import Any

from ..._core.channel import Message
from ..._core.errors import InvalidOption
from ..caller.calls import bad_argument, method_line
from ..values.binary import from_json_with_bytes
from ..values.constraints import is_field
from ..values.hints import annotations_of, parameters_of, resolved
from ..values.json import BadValue
from ..values.typed import MAX_VALUE_BYTES, Values, converted
from .definition import NAME, Definition

POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
FIRST_PARAMETER = {"method": "a turn", "task": "a leasehold.Task"}
MAX_REFUSAL_BYTES = 512 * 1024


def _default(default: Any) -> Any:
    """The value of a parameter's default. For Pydantic's `Field(5)` that is 5, where Python would pass the `Field`."""
    if is_field(default) and not default.is_required():
        return default.get_default(call_default_factory=True)
    return default


class Signature:
    """The signature of one method or task.

    Its types are read on first use, since they may name a class that is defined later. A bad type raises
    `InvalidOption`.
    """

    def __init__(
        self, kind: Definition, form: str, name: str, function: Callable[..., Any], refusal: object = Any
    ) -> None:
        """`form` is "method" or "task". `refusal` is the type of the data of a `Rejected`."""
        if not callable(function):
            raise InvalidOption(f"{form} takes a function, not {function!r:.128}; give a name as name=")
        if not isinstance(name, str) or not NAME.fullmatch(name):
            raise InvalidOption(f"a {form}'s name must be 1 to 128 letters, digits, '.', '_' or '-', not {name!r}")

        self._kind = kind
        self._name = name
        self._refusal = refusal
        self._function = inspect.unwrap(function)
        parameters = parameters_of(function)
        if not parameters or any(it.kind not in POSITIONAL for it in parameters):
            raise InvalidOption(f"{self}: a {form} takes {FIRST_PARAMETER[form]}, and then only positional parameters")

        self._names = [it.name for it in parameters[1:]]
        self._defaults = [it.default for it in parameters[1:]]
        self._has_fields = any(map(is_field, self._defaults))
        self._required = sum(it.default is it.empty for it in parameters[1:])

    @cached_property
    def parameters(self) -> list[Values]:
        """The types of the parameters after the first, which is the turn or the task."""
        return list(map(self._values, self._names, self._defaults))

    @cached_property
    def result(self) -> Values:
        return self._values("return")

    @cached_property
    def refusal(self) -> Values:
        return self._values_of(self._refusal, "refusal", max_bytes=MAX_REFUSAL_BYTES)

    def declares_result(self) -> bool:
        return "return" in annotations_of(self._function)

    def takes_one_argument(self) -> bool:
        return self._required <= 1 <= len(self._names)

    def _values(self, name: str, default: object = None) -> Values:
        return self._values_of(annotations_of(self._function).get(name, Any), name, default)

    def _values_of(self, hint: object, name: str, default: object = None, max_bytes: int = MAX_VALUE_BYTES) -> Values:
        scope = getattr(self._function, "__globals__", {})
        try:
            return Values(resolved(hint, scope, extras=True), default, max_bytes=max_bytes)
        except (TypeError, NameError) as error:
            raise InvalidOption(f"{self}: the type of {name}: {error}") from error

    def line(self, key: str, arguments: tuple[object, ...]) -> Message:
        """The fields of a call or a message with these arguments. Raises `NotRun` if a receiver would refuse them."""

        def encode(values: Values, argument: object) -> str:
            return values.encode(argument, self._kind.rules, key)

        if self._has_fields:
            for at in range(len(arguments), len(self._defaults)):
                default = self._defaults[at]
                if is_field(default) and default.is_required():
                    raise bad_argument(f"{self}: the argument {self._names[at]} is missing")
        return method_line(self._kind.name, key, self._name, self._converted(encode, arguments))

    def arguments(self, text: str, *, is_stored: bool) -> list[Any]:
        """Decodes the arguments in `text`. Raises `NotRun` if they do not fit the parameters."""

        def decode(values: Values, plain: object) -> Any:
            argument = values.from_plain(plain)
            # Constraints are checked here too, because the caller may not have this definition. But a message that is
            # stored already must be delivered.
            if not is_stored:
                values.check_constraints(argument)
            return argument

        try:
            given = self._converted(decode, from_json_with_bytes(text))
            if self._has_fields:
                given += [converted(_default, it) for it in self._defaults[len(given) :]]
            return given
        except (ValueError, RecursionError) as error:
            raise bad_argument(f"{self}: the arguments cannot be read: {error}") from error

    def encode_result(self, key: str, result: object, values: Values) -> str:
        try:
            return values.encode(result, self._kind.rules, key)
        except BadValue as error:
            why = f"{error.path} of {self} cannot be encoded: {error}"
            raise self._kind.invalid(key, "result", why, too_large=error.too_large) from error

    def encode_refusal(self, key: str, data: object) -> str:
        try:
            return self.refusal.encode(data, self._kind.rules, key)
        except BadValue as error:
            why = f"{error.path} of {self} cannot be encoded: {error}"
            raise self._kind.invalid(key, "refusal", why, too_large=error.too_large) from error

    def _converted(self, convert: Callable[[Values, object], Any], arguments: Any) -> list[Any]:
        names = self._names
        results = []
        if len(arguments) < self._required:
            raise bad_argument(f"{self}: the argument {names[len(arguments)]} is missing")
        if len(arguments) > len(names):
            raise bad_argument(f"{self} takes {len(names)} arguments ({', '.join(names)}), not {len(arguments)}")

        for name, values, argument in zip(names, self.parameters, arguments, strict=False):
            try:
                results.append(convert(values, argument))
            except BadValue as error:
                raise bad_argument(f"{self}: {name}{error.path}: {error}", too_large=error.too_large) from error
        return results

    def __str__(self) -> str:
        return f"{self._kind.name}.{self._name}"
