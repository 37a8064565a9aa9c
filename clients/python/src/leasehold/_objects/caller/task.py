"""The `Task` that a task's function gets: facts about its attempt, calls to its own object, and its output."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypeVar, TypeVarTuple

from ..._core.caller import noted
from ..._core.channel import Message, failure
from ..definitions.method import Method
from ..errors import AttemptEnded
from ..owner.block import refuse_inside_turn
from ..ranges import Named
from ..values.json import size_of
from .calls import Call
from .emit_window import EmitWindow
from .requests import Requests

if TYPE_CHECKING:
    from ..definitions.task import TaskDefinition

Arguments = TypeVarTuple("Arguments")
R = TypeVar("R")


class Task:
    """One attempt of a task. The task's function gets it as its first argument."""

    # This is set before the task's function begins.
    _definition: TaskDefinition[*tuple[Any, ...]]

    def __init__(self, requests: Requests, line: Message) -> None:
        self._requests = requests
        self._number = line["attempt"]
        self._kind = line["kind"]
        self._task = line["task"]
        self._emitted = 0
        self._why_ended: str | None = None
        # Pauses the attempt's stopwatch. It is set when the task's function begins. The stopwatch cannot be looked up
        # in a context variable, because the service may call from a thread that lacks the task's context.
        self._held_back: Callable[[], AbstractContextManager[None]] = nullcontext

        self.id: str = line["id"]
        """The same in each attempt, so it suits as an idempotency key for other services."""
        self.key: str = line["key"]
        """The key of the task's object."""
        self.name: str | None = line.get("name")
        """The name that `start` gave it, if any."""
        self.attempt: int = line["count"]
        """The number of this attempt, from 1.

        It also counts attempts that did not use up one of the task's `tries`, such as one that a crash ended.
        """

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

        It waits through moves and outages. Raises `AttemptEnded` once the attempt is over. Other errors are the same as
        those of `Method.call`.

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
        call = self._call(method, arguments)
        with self._held_back():
            result: R = call.run_blocking()
        return result

    async def emit(self, value: object, /) -> None:
        """Adds an item to the task's output. It waits only while the buffer is full, and not for the item's commit.

        Raises `AttemptEnded` once the attempt is over, and `ObjectError` for a value that is not valid as a log's
        entry.

        Args:
            value: Has the type that the task declares as `output`. As JSON, it has 1 MiB at most.
        """
        await self._requests.ask(self._item_line(value), self._emit)

    def emit_blocking(self, value: object, /) -> None:
        """Like `emit`, for a plain `def` or another thread.

        Args:
            value: Has the type that the task declares as `output`.
        """
        line = self._item_line(value)
        with self._held_back():
            self._requests.ask_blocking(line, self._emit)

    @cached_property
    def _items(self) -> Named:
        return self._definition._items(self.key)

    @cached_property
    def _window(self) -> EmitWindow:
        return EmitWindow(self._exchange)

    def _item_line(self, value: object) -> Message:
        refuse_inside_turn("emit", "emit after the turn")
        self._check_running()
        item = self._items.encode(self._emitted + 1, value, self._definition._kind.rules, self.key, None)
        return {"type": "emit", "item": item}

    async def _emit(self, line: Message) -> Message:
        if self._why_ended is not None:
            return failure("ATTEMPT_ENDED", self._why_ended)
        self._emitted += 1
        self._requests.emit(self._number, line["item"])
        return await self._window.sent(size_of(line["item"]))

    def _check_running(self) -> None:
        if self._why_ended is not None:
            raise noted(AttemptEnded("ATTEMPT_ENDED", self._why_ended))

    def _call(self, method: object, arguments: tuple[object, ...]) -> Call:
        if not isinstance(method, Method) or method._kind.name != self._kind:
            raise TypeError(f"task.call takes a method of the kind {self._kind}, not {method!r:.128}")
        self._check_running()
        signature = method._signature
        call = Call(self._requests, signature.line(self.key, arguments), signature.result, signature.refusal)
        return call.of_attempt(self._exchange)

    async def _exchange(self, call: Message) -> Message:
        # The attempt may have ended since a thread last checked. On a new connection, its number may then belong to
        # another attempt.
        if self._why_ended is not None:
            return failure("ATTEMPT_ENDED", self._why_ended)
        line = {name: value for name, value in call.items() if name not in ("kind", "key")}
        with self._held_back():
            return await self._requests.exchange(line | {"attempt": self._number})

    def _end(self, why: str) -> None:
        self._why_ended = self._why_ended or f"{self} has ended: {why}"

    def __str__(self) -> str:
        return f"attempt {self.attempt} of the task {self._kind}.{self._task} of {self.key!r}"

    def __repr__(self) -> str:
        return f"<Task: {self}>"
