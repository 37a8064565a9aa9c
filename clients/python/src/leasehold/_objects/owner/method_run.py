"""One run of a method: a call or a message that the holder has given to this process."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from ..._core.channel import Message
from ..._core.clock import now
from ..._core.errors import LeaseholdError, LeaseOver, QuotaError
from ..._core.not_mine import NotMine
from ..errors import NOT_FOUND_CODE, NotRun, ObjectError, Rejected
from ..tracing import RunTrace
from .block import Base, Block, TurnAccess
from .change import Change
from .evidence import evidence_fields
from .migration import MIGRATION_METHODS
from .outcomes import error_outcome, result_outcome
from .turn import Turn, begin_turn, change_of

if TYPE_CHECKING:
    from ..definitions.definition import Definition
    from ..definitions.method import Method

log = logging.getLogger("leasehold")

# When one of these leaves a method, its turn has failed, and not the method's own code.
REFUSALS = ("INVALID_FIELD", "INVALID_STATE", "TURN_CANCELLED", "UNSUPPORTED")
# These say "try again", and the holder knows them.
PASSING = ("BACKLOG_FULL", "OVERLOADED", "STORE_UNAVAILABLE", "UNREACHABLE")


class Run:
    """`attempt` may come again, if a shared commit was refused."""

    __slots__ = ("_arguments", "_result", "began", "change", "failure", "is_error", "line", "method", "outcome", "trace")

    def __init__(self, line: Message, method: Method[*tuple[Any, ...], Any]) -> None:
        """Raises `ObjectError` if the arguments do not fit."""
        self.line, self.method = line, method
        self._arguments: list[Any] | None = self._decode_arguments()
        self.trace = RunTrace.of(line)
        # What the last attempt gave: a refusal, or else an outcome, with a change if the method has returned.
        self.failure: ObjectError | None = None
        self.outcome, self.is_error = "", False
        self.change: Change | None = None
        self.began: float | None = None

    @property
    def has_failed(self) -> bool:
        return self.is_error or self.failure is not None

    @property
    def is_successor(self) -> bool:
        """Whether it only follows a message in its commit, and so has no place in a queue."""
        return "follows" in self.line

    @property
    def consumes_message(self) -> bool:
        """Whether it has a stored message or timer, which only a commit removes. Nobody reads its result."""
        return bool(self.line.get("message")) and self.line["method"] not in MIGRATION_METHODS

    def successors(self, kind: Definition) -> Iterator[Run]:
        """They end before the first that cannot share a commit. If that is invalid, its own delivery says so."""
        first = {name: self.line[name] for name in ("run", "kind", "key", "message")} | {"follows": True}
        for successor in self.line["successors"]:
            method = kind.methods.get(successor["method"])
            if method is None or method._is_async:
                return
            try:
                run = Run(first | successor, method)
            except ObjectError:
                return
            yield run

    def forget_attempt(self) -> None:
        """A successor is then left to a later delivery."""
        if self.is_successor and self.trace is not None:
            self.trace.end("it is left to a later delivery")

    def elapsed_us(self) -> int | None:
        """The time since its last attempt began. The holder's metrics take the rest for its wait."""
        return None if self.began is None else int((now() - self.began) * 1e6)

    def must_be_stored(self) -> bool:
        """Whether its outcome is committed even if nothing has changed."""
        return self.failure is None and bool(self.line.get("keep") or self.consumes_message and not self.is_error)

    def attempt(self, access: TurnAccess, base: Base, load: tuple[int, int] | None) -> None:
        """Runs a plain method."""
        with self._turn(access, base, load) as turn:
            if turn is not None:
                self._result = self.method.function(turn, *self._take_arguments())
                if inspect.iscoroutine(self._result):
                    self._result.close()
                    raise TypeError(
                        f"{self.method} returned a coroutine; await it in an `async def`, also in decorators"
                    )

    async def attempt_async(self, access: TurnAccess, load: tuple[int, int] | None) -> None:
        with self._turn(access, access.cached, load) as turn:
            if turn is not None:
                try:
                    self._result = await self.method.function(turn, *self._take_arguments())
                except asyncio.CancelledError as error:
                    if access.task is None or access.task.cancelling():
                        raise
                    raise RuntimeError(f"{self.method} awaited something that was cancelled") from error

    def _take_arguments(self) -> list[Any]:
        """The method may change them, so another attempt decodes them again."""
        arguments, self._arguments = self._arguments, None
        return self._decode_arguments() if arguments is None else arguments

    def _decode_arguments(self) -> list[Any]:
        return self.method._signature.arguments(self.line["key"], self.line["args"], is_stored="message" in self.line)

    @contextmanager
    def _turn(self, access: TurnAccess, base: Base, load: tuple[int, int] | None) -> Iterator[Turn[Any] | None]:
        self.failure, self.change, self.is_error, self.began = None, None, False, now()
        if self.method._must_exist and base.data is None:
            self.outcome = error_outcome(Rejected(f"{access.cached} does not exist", NOT_FOUND_CODE))
            yield None
            return
        block = Block(access, base)
        block.due, block.spare = self.line.get("due"), "message" in self.line
        try:
            turn = begin_turn(block)
            block.note_start(turn.state)
        except ObjectError as error:
            self.failure = error
            yield None
            return
        try:
            if self.trace is None:
                yield turn
            else:
                with self.trace.method(load):
                    yield turn
            self.outcome, self.change = self._returned(access), change_of(turn)
        except Exception as error:  # noqa: BLE001 - the caller gets it
            self._raised(access, error)
        finally:
            block.is_over, self._result = True, None

    def _returned(self, access: TurnAccess) -> str:
        if self.consumes_message:
            return result_outcome("null")
        signature = self.method._signature
        return result_outcome(signature.encode_result(access.cached.key, self._result, signature.result))

    def _raised(self, access: TurnAccess, error: Exception) -> None:
        if isinstance(error, Rejected):
            self.outcome = error_outcome(error)
        elif refusal := _refusal_for(error):
            self.failure = refusal
        else:
            if not self.is_successor:
                log.error("%s failed on %s", self.method, access.cached, exc_info=error)
            self.outcome = error_outcome(error, evidence_fields if self.consumes_message else None)
            self.is_error = True


def _refusal_for(error: Exception) -> ObjectError | None:
    """The refusal, if a method that ends with `error` has no outcome. No idempotency key then keeps it."""
    if isinstance(error, ExceptionGroup):
        refusals = [_refusal_for(it) for it in error.exceptions]
        return refusals[0] if all(refusals) else None
    if not isinstance(error, LeaseholdError) or isinstance(error, Rejected):
        return None
    if error.code in PASSING or type(error) is ObjectError and error.code in REFUSALS:
        return ObjectError(error.code, error.message)
    if isinstance(error, NotMine | LeaseOver) or error.code == "SHARDING_NOT_READY":
        return ObjectError("UNREACHABLE", error.message)
    if isinstance(error, QuotaError) and error.retry_after is not None:
        return ObjectError("OVERLOADED", error.message)
    return error if isinstance(error, NotRun) and error.code == "INVALID_FIELD" else None
