"""A method: a function that runs as one turn of an object, and that any process can call."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from copy import deepcopy
from typing import TYPE_CHECKING, Any, Generic, TypeVar, TypeVarTuple

from ..._core.errors import InvalidOption
from ..caller.calls import Call
from ..caller.requests import DEFAULT_TIMEOUT_S, Requests
from ..errors import Rejected, plain_data_of
from ..values.json import BadValue
from ..values.typed import converted
from .definition import Definition
from .signature import Signature

Arguments = TypeVarTuple("Arguments")
R = TypeVar("R")
E = TypeVar("E")


class Method(Generic[*Arguments, R]):
    """A method of a kind. `Kind.method` makes it. Call it, or give it to `Turn.send`."""

    def __init__(
        self,
        kind: Definition,
        name: str,
        function: Callable[..., Any],
        requests: Callable[[], Requests],
        *,
        must_exist: bool = False,
        creates: bool = False,
        refusal: object = Any,
    ) -> None:
        """`Kind.method` makes it.

        Args:
            must_exist: It does not run on an object without a row.
            creates: A message from before the object's deletion creates it again.
            refusal: The type of the data of its `Rejected`.
        """
        self._kind = kind
        self._requests = requests
        self._signature = Signature(kind, "method", name, function, refusal)
        for option, value in (("must_exist", must_exist), ("creates", creates)):
            if not isinstance(value, bool):
                raise InvalidOption(f"{self}: {option} must be True or False, not {value!r:.64}")
        if must_exist and creates:
            raise InvalidOption(f"{self}: must_exist and creates exclude each other")
        self.name = name
        """Its name in calls and in stored messages."""
        self.function = function
        """The plain function, which another method can run within its own turn."""
        self._is_async = inspect.iscoroutinefunction(function)
        self._must_exist = must_exist
        self._creates = creates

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
            idempotency_key: For a day, another call of this method on this object with the same key gets the same
                outcome, even if that was an error. 1 to 256 bytes.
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
        signature = self._signature
        return Call(self._requests(), signature.line(key, arguments), signature.result, signature.refusal)

    def _check_types(self) -> None:
        """Reads the method's annotations now. Raises `InvalidOption` for a bad one."""
        _ = self._signature.parameters
        _ = self._signature.result
        _ = self._signature.refusal

    if not TYPE_CHECKING:  # This is hidden from type checkers, so that they report such a call too.

        def __call__(self, *_: object, **__: object) -> None:
            raise TypeError(f"{self} is a method: use .call(key, …), turn.send, or .function(turn, …) within a turn")

    def __str__(self) -> str:
        return str(self._signature)

    def __repr__(self) -> str:
        return f"<Method {self}>"


class MethodWithRefusal(Method[*Arguments, R], Generic[E, *Arguments, R]):
    """A method that declares the type of its refusals' data. `Kind.method` makes it if it is given `refusal`."""

    def refusal_of(self, error: BaseException, /) -> E | None:
        """The data of `error` as the declared type, or `None` unless it is a `Rejected` whose data fits that type."""
        if not isinstance(error, Rejected) or error._leasehold_data is None:
            return None

        try:
            refusal: E = self._signature.refusal.from_plain(deepcopy(converted(plain_data_of, error)))
        except BadValue:
            return None
        return refusal
