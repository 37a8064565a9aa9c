"""J2: what the function of a task knows about its attempt, and its calls to its own object."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import TypeVar, TypeVarTuple

from ..._core.caller import noted
from ..._core.channel import Message, failure
from ..definitions.method import Method
from ..errors import AttemptEnded
from .calls import Call
from .requests import Requests

Arguments = TypeVarTuple("Arguments")
R = TypeVar("R")


class Task:
    """One attempt of a task. The task's function gets it as its first argument."""

    def __init__(self, requests: Requests, line: Message) -> None:
        self._requests, self._number, self._kind = requests, line["attempt"], line["kind"]
        self._definition = line["task"]
        self._why_ended: str | None = None
        # Set when its function begins. A call from a thread of the service lacks the context that would name it.
        self._held_back: Callable[[], AbstractContextManager[None]] = nullcontext
        self.id: str = line["id"]
        """The same in each attempt, so it suits as an idempotency key for other services."""
        self.key: str = line["key"]
        """The key of the task's object."""
        self.name: str | None = line.get("name")
        """The name that `start` gave it, if any."""
        self.attempt: int = line["count"]
        """The number of this attempt, from 1. It also counts those that used no try."""

    @property
    def may_have_begun(self) -> bool:
        """Whether an earlier attempt may have done some of the work."""
        return self.attempt > 1

    @property
    def has_ended(self) -> bool:
        """Whether this attempt was told to stop, or has returned. A thread gets no cancellation, and can ask this."""
        return self._why_ended is not None

    async def call(self, method: Method[*Arguments, R], /, *arguments: *Arguments) -> R:
        """Runs a method once on the task's own object, wherever that is, if this attempt is still the current one.

        It waits through moves and outages. Raises `AttemptEnded` once the attempt is over, and else as `Method.call`.

        Args:
            method: A method of the task's kind.
            *arguments: The method's arguments after its turn.
        """
        result: R = await self._call(method, arguments).run()
        return result

    def call_blocking(self, method: Method[*Arguments, R], /, *arguments: *Arguments) -> R:
        """Like `call`, for a plain `def` or another thread.

        Args:
            method: A method of the task's kind.
            *arguments: The method's arguments after its turn.
        """
        result: R = self._call(method, arguments).run_blocking()
        return result

    def _call(self, method: object, arguments: tuple[object, ...]) -> Call:
        if not isinstance(method, Method) or method._kind.name != self._kind:
            raise TypeError(f"task.call takes a method of the kind {self._kind}, not {method!r:.128}")
        if self._why_ended is not None:
            raise noted(AttemptEnded("ATTEMPT_ENDED", self._why_ended))
        signature = method._signature
        return Call(self._requests, signature.line(self.key, arguments), signature.result).of_attempt(self._exchange)

    async def _exchange(self, call: Message) -> Message:
        # It may have ended since a thread checked, and another connection may have given its number to another attempt.
        if self._why_ended is not None:
            return failure("ATTEMPT_ENDED", self._why_ended)
        line = {name: value for name, value in call.items() if name not in ("kind", "key")}
        with self._held_back():
            return await self._requests.exchange(line | {"attempt": self._number})

    def _end(self, why: str) -> None:
        self._why_ended = self._why_ended or f"{self} has ended: {why}"

    def __str__(self) -> str:
        return f"attempt {self.attempt} of the task {self._kind}.{self._definition} of {self.key!r}"

    def __repr__(self) -> str:
        return f"<Task: {self}>"
