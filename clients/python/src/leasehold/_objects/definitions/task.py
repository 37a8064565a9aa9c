"""The definition of a task: a function that a turn starts, and that runs outside any turn."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict, dataclass
from datetime import datetime, timedelta
from functools import cached_property
from typing import TYPE_CHECKING, Any, Generic, TypeVarTuple

from ..._core.channel import Message
from ..._core.errors import InvalidOption
from ..errors import NotRun
from ..owner.turn import Turn
from ..ranges import Named
from ..values.json import BadValue, to_json
from ..values.typed import Values, bounded
from .definition import Definition
from .method import Method
from .signature import Signature

Arguments = TypeVarTuple("Arguments")

MAX_TRIES = 1_000_000
MAX_LIMIT = 10_000
MAX_TIMEOUT_S = 7 * 24 * 3600
KEEP_OUTPUT_S = 3600
MAX_KEEP_OUTPUT_S = 365 * 24 * 3600


@dataclass(frozen=True)
class TaskFailure:
    """Why a task has failed for good. Annotate the parameter of its `on_failure` with this class."""

    id: str
    """The task's id."""
    name: str | None
    """The name that `start` gave it, if any."""
    error: str
    """The name of the last exception's class, such as `Rejected`, or `Timeout` if the attempt timed out."""
    message: str
    """What went wrong, with its causes, for people.

    It has only the causes that `raise ... from` names. An error's `__context__` is shown only to operators.
    """
    code: str | None
    """The code of a `Rejected`."""


@dataclass(frozen=True)
class TaskOptions:
    tries: int
    timeout: float
    limit: int
    then: Method[Any, Any] | None
    on_failure: Method[Any, Any] | None
    output: object
    keep_output: float | timedelta | None

    def for_holder(self, kind: Definition, task: str) -> Message:
        """Checks the options, and returns them as fields of the holder's `task` line. Raises `InvalidOption`."""
        for option, count, most in (("tries", self.tries, MAX_TRIES), ("limit", self.limit, MAX_LIMIT)):
            if type(count) is not int or not 1 <= count <= most:
                raise InvalidOption(f"{task}: {option} must be a whole number from 1 to {most}, not {count!r:.64}")

        timeout = self.timeout
        if isinstance(timeout, bool) or not isinstance(timeout, int | float) or not 0.001 <= timeout <= MAX_TIMEOUT_S:
            wanted = f"a number of seconds from 0.001 to {MAX_TIMEOUT_S}"
            raise InvalidOption(f"{task}: timeout must be {wanted}, not {timeout!r:.64}")

        fields: Message = {"tries": self.tries, "timeout_ms": round(timeout * 1000), "limit": self.limit}
        for option, method, what in (("then", self.then, "the result"), ("on_failure", self.on_failure, "the failure")):
            if method is None:
                continue
            if not isinstance(method, Method) or method._kind is not kind:
                raise InvalidOption(f"{task}: {option} must be a method of the kind {kind.name}, not {method!r:.128}")
            if not method._signature.takes_one_argument():
                raise InvalidOption(f"{task}: {option} must take a turn and {what}, and {method} does not")
            fields[option] = method.name
        return fields | self._output_fields(task)

    def _output_fields(self, task: str) -> Message:
        keep = self.keep_output
        if self.output is None:
            if keep is not None:
                raise InvalidOption(f"{task}: keep_output needs output, the type of the items")
            return {}

        if keep is None:
            seconds: float = KEEP_OUTPUT_S
        elif isinstance(keep, timedelta):
            seconds = keep.total_seconds()
        else:
            seconds = keep
        if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 1 <= seconds <= MAX_KEEP_OUTPUT_S:
            raise InvalidOption(f"{task}: keep_output must be from 1 second to 365 days, not {keep!r:.64}")
        return {"keep_output_ms": round(seconds * 1000)}


class TaskDefinition(Generic[*Arguments]):
    """A task of a kind. `Kind.task` makes it. Start it in a turn."""

    def __init__(self, kind: Definition, name: str, function: Callable[..., Any], options: TaskOptions) -> None:
        self._kind = kind
        self._options = options
        self._signature = Signature(kind, "task", name, function)
        self.name = name
        """Its name in stored tasks."""
        self.function = function
        """The undecorated function. Another task can call it directly, as a part of that task's own attempt."""
        self._announcement: Message = {"type": "task", "kind": kind.name, "task": name}
        self._announcement |= options.for_holder(kind, str(self))

    def start(
        self,
        turn: Turn[Any],
        /,
        *arguments: *Arguments,
        after: timedelta | None = None,
        at: datetime | None = None,
        name: str | None = None,
    ) -> None:
        """Starts the task for the turn's object, if and only if the turn commits. Deleting the object cancels it.

        Args:
            turn: A turn on an object of the task's kind.
            *arguments: The function's arguments after its `Task`. Their JSON may be at most 1 MiB.
            after: Delays the task by this duration.
            at: Delays it until this time.
            name: A name of 1 to 256 bytes, by which `Turn.cancel` finds the task. The new task replaces this object's
                earlier task or timer of that name.
        """
        send = self._send(turn, arguments)
        turn._add_send(send, after, at, name)

    def _send(self, turn: Turn[Any], arguments: tuple[object, ...]) -> Message:
        if not isinstance(turn, Turn):
            raise TypeError(f"{self}.start takes a turn first, not {type(turn).__name__}")
        if (cached := turn._block.access.cached).kind is not self._kind:
            raise TypeError(f"{self} cannot be started on {cached}; send a message to an object of its own kind")
        turn._block.refuse_after_delete("task")
        return self._signature.line(turn.key, arguments) | {"task": True}

    def _items(self, key: str) -> Named:
        """The encoder and decoder of the output's items. Only a `TaskWithOutput` has them."""
        raise self._no_output()

    def _no_output(self) -> NotRun:
        return NotRun("INVALID_FIELD", f"the task {self} has no output; declare one, such as output=str")

    def _check_types(self) -> None:
        """Reads the task's annotations now, and checks `on_failure`. Raises `InvalidOption`."""
        _ = self._signature.parameters
        if self._options.then is not None:
            _ = self._results

        if (on_failure := self._options.on_failure) is not None:
            sample = to_json([asdict(TaskFailure("1", "name", "Rejected", "message", "CODE"))])
            try:
                on_failure._signature.arguments(sample, is_stored=True)
            except NotRun as error:
                raise InvalidOption(f"{self}: on_failure must take a leasehold.TaskFailure: {error}") from error

    @cached_property
    def _results(self) -> Values:
        """The type of the task's result.

        This is the function's return annotation. If it has none, it is the type of the parameter of `then`.
        """
        assert self._options.then is not None
        own = self._signature
        return own.result if own.declares_result() else self._options.then._signature.parameters[0]

    def _encode_result(self, key: str, result: object) -> str:
        """Encodes the result for `then`. Raises `ObjectError` if `then` would refuse it.

        Without `then` the result is dropped unchecked, so that it cannot fail work that has finished.
        """
        if (then := self._options.then) is None:
            return "null"
        text = self._signature.encode_result(key, result, self._results)
        try:
            then._signature.arguments(bounded(f"[{text}]"), is_stored=False)
        except (BadValue, NotRun) as error:
            why = f" of {self} does not fit its `then`: {error}"
            raise self._kind.invalid(key, "result", why, too_large=error.too_large) from error
        return text

    if not TYPE_CHECKING:  # These are hidden from type checkers, so that they report such calls too.

        def output(self, key: str, /, **options: object) -> None:
            """Raises `NotRun`: only a `TaskWithOutput` has an output.

            Args:
                key: The key of the task's object.
                **options: Those of `TaskWithOutput.output`.
            """
            raise self._no_output()

        def __call__(self, *_: object, **__: object) -> None:
            raise TypeError(f"{self} is a task: use .start(turn, …), or .function(task, …) within another task")

    def __str__(self) -> str:
        return str(self._signature)

    def __repr__(self) -> str:
        return f"<TaskDefinition {self}>"
