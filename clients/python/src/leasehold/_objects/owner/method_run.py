"""One run of a method: a call or a message that the holder has given to this process, or a local call.

A run ends with an outcome or with a refusal. An outcome is the method's own result, rejection or error. A refusal says
that the turn has failed for another reason, such as a database that is away, and it is never stored.

The line of a message may bring successors: the next messages from the same sender to the same object. They can run
directly after it, and share its commit.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from ..._core.callbacks import is_failure
from ..._core.channel import Message
from ..._core.clock import now
from ..._core.errors import LeaseholdError, LeaseOver, QuotaError
from ..._core.not_mine import NotMine
from ..._core.watch.work import Work, watch_steps
from ..errors import DELETED_CODE, NOT_FOUND_CODE, NotRun, ObjectError, Rejected, is_too_large
from ..tracing import RunTrace
from .block import Base, Block, TurnAccess
from .change import Change
from .evidence import evidence_fields
from .migration import MIGRATION_METHODS
from .outcomes import error_outcome, rejected_outcome, result_outcome
from .turn import Turn, begin_turn, change_of

if TYPE_CHECKING:
    from ..definitions.definition import Definition
    from ..definitions.method import Method
    from .local_calls import LocalCall

log = logging.getLogger("leasehold")

# An `ObjectError` with one of these codes comes from Leasehold's checks of the turn, not from the method's own logic.
# It becomes a refusal.
REFUSALS = ("INVALID_FIELD", "INVALID_STATE", "TURN_CANCELLED")
# An error with one of these codes is temporary, so it becomes a refusal. The holder knows these codes.
RETRY_CODES = ("BACKLOG_FULL", "OVERLOADED", "STORE_UNAVAILABLE", "UNREACHABLE")


class Run:
    """One call or message. It may be attempted more than once, if a shared commit was refused."""

    __slots__ = (
        "_arguments",
        "_result",
        "began",
        "change",
        "failure",
        "is_committed",
        "is_error",
        "line",
        "local",
        "method",
        "outcome",
        "trace",
    )

    def __init__(self, line: Message, method: Method[*tuple[Any, ...], Any], local: LocalCall | None = None) -> None:
        """Raises `ObjectError` if the arguments do not fit."""
        self.line = line
        self.method = method
        self.local = local
        self._arguments: list[Any] | None = self._decode_arguments()
        self.trace = RunTrace.of(line)
        # These fields describe the last attempt. A refused attempt sets `failure`, and any other sets `outcome`.
        # `change` is set only if the method has returned.
        self.failure: ObjectError | None = None
        self.outcome = ""
        self.is_error = False
        self.change: Change | None = None
        self.began: float | None = None
        # Whether a durable commit has stored the outcome.
        self.is_committed = False

    @property
    def has_failed(self) -> bool:
        return self.is_error or self.failure is not None

    @property
    def may_begin(self) -> bool:
        """A call may not once its caller has stopped waiting. A busy loop learns of its withdrawal late."""
        if self.local is not None:
            return self.local.may_begin()
        return "begin_by" not in self.line or time.time() * 1000 <= self.line["begin_by"]

    @property
    def is_successor(self) -> bool:
        """Whether this run is a successor, which follows a message in its commit and has no place in a queue."""
        return "follows" in self.line

    @property
    def consumes_message(self) -> bool:
        """Whether this run delivers a stored message or timer, which only a commit removes. Nobody reads its result."""
        return bool(self.line.get("message")) and self.line["method"] not in MIGRATION_METHODS

    def successors(self, kind: Definition) -> Iterator[Run]:
        """Yields the runs of this message's successors, up to the first that cannot share a commit.

        An invalid successor also ends the sequence. The holder later delivers it separately, and it gets its error
        then.
        """
        inherited = ("run", "kind", "key", "message", "precedes_deletion")
        first = {name: self.line[name] for name in inherited if name in self.line} | {"follows": True}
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
        """Ends the trace of a successor whose attempt does not count. The holder delivers it again later."""
        if self.is_successor and self.trace is not None:
            self.trace.end("it is left to a later delivery")

    def elapsed_us(self) -> int | None:
        """The time since the last attempt began. The holder's metrics count the rest of a run's time as waiting."""
        return None if self.began is None else int((now() - self.began) * 1e6)

    def add_to_commit(self) -> Message:
        """Its entry among the runs of a commit."""
        entry = {"run": self.line["run"]} if self.local is None else self.local.add_to_commit()
        entry["outcome"] = self.outcome
        entry["elapsed_us"] = self.elapsed_us()
        return entry

    def must_be_stored(self) -> bool:
        """Whether the outcome is committed even if nothing has changed."""
        if self.failure is not None:
            return False
        return bool(self.line.get("keep")) or (self.consumes_message and not self.is_error)

    def attempt(self, access: TurnAccess, base: Base, load: tuple[int, int] | None) -> None:
        """Runs a plain method."""
        with self._turn(access, base, load) as turn:
            if turn is not None:
                arguments = self._take_arguments()
                with self._work(access).marked():
                    self._result = self.method.function(turn, *arguments)
                if inspect.iscoroutine(self._result):
                    self._result.close()
                    raise TypeError(
                        f"{self.method} returned a coroutine; await it in an `async def`, also in decorators"
                    )

    async def attempt_async(self, access: TurnAccess, load: tuple[int, int] | None) -> None:
        with self._turn(access, access.cached, load) as turn:
            if turn is not None:
                arguments = self._take_arguments()
                work = self._work(access)
                try:
                    with work.marked():
                        self._result = await watch_steps(self.method.function(turn, *arguments), work)
                except asyncio.CancelledError as error:
                    if access.task is None or access.task.cancelling():
                        raise
                    raise RuntimeError(f"{self.method} awaited something that was cancelled") from error

    def _work(self, access: TurnAccess) -> Work:
        line = self.line
        is_background = "message" in line or line.get("background")
        return access.store.work(line["kind"], line["key"], line["method"], None if is_background else "method")

    def _take_arguments(self) -> list[Any]:
        """The arguments for one attempt. The method may change them, so a further attempt decodes them again."""
        arguments = self._arguments
        self._arguments = None
        return self._decode_arguments() if arguments is None else arguments

    def _decode_arguments(self) -> list[Any]:
        return self.method._signature.arguments(self.line["args"], is_stored="message" in self.line)

    @contextmanager
    def _turn(self, access: TurnAccess, base: Base, load: tuple[int, int] | None) -> Iterator[Turn[Any] | None]:
        """Surrounds one attempt, and records how it ends. It yields `None` if the method must not run."""
        self.failure = None
        self.change = None
        self.is_error = False
        self.began = now()
        if base.data is None and (rejected := self._why_not_created(access)):
            self.outcome = rejected_outcome(rejected)
            yield None
            return

        block = Block(access, base)
        block.due = self.line.get("due")
        block.is_from_message = "message" in self.line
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
            outcome = self._returned(access)
            self.change = change_of(turn)
            self.outcome = outcome
        except BaseException as error:
            if not is_failure(error):
                raise
            self._raised(access, error)
        finally:
            block.is_over = True
            self._result = None

    def _why_not_created(self, access: TurnAccess) -> Rejected | None:
        """The run's rejection, if it must not create an object that has no row."""
        if self.method._must_exist:
            # This text is stored with a kept message, so each language quotes the key in the same way.
            key = json.dumps(access.cached.key, ensure_ascii=False)
            return Rejected(f"{access.cached.kind.name} {key} does not exist", NOT_FOUND_CODE)
        if self.line.get("precedes_deletion") and not self.method._creates:
            return Rejected("the object was deleted after this was sent", DELETED_CODE)
        return None

    def _returned(self, access: TurnAccess) -> str:
        if self.consumes_message:
            return result_outcome("null")
        signature = self.method._signature
        return result_outcome(signature.encode_result(access.cached.key, self._result, signature.result))

    def _raised(self, access: TurnAccess, error: BaseException) -> None:
        if isinstance(error, Rejected):
            self._rejected(access, error)
        elif refusal := _refusal_for(error):
            self.failure = refusal
        else:
            if not self.is_successor:
                log.error("%s failed on %s", self.method, access.cached, exc_info=error)
            self.outcome = error_outcome(error, evidence_fields if self.consumes_message else None)
            self.is_error = True

    def _rejected(self, access: TurnAccess, rejected: Rejected) -> None:
        if rejected._leasehold_data is None or self.consumes_message:
            self.outcome = rejected_outcome(rejected)
            return

        try:
            data = self.method._signature.encode_refusal(access.cached.key, rejected._leasehold_data)
        except ObjectError as error:
            self.failure = error
        else:
            self.outcome = rejected_outcome(rejected, data)


def _refusal_for(error: BaseException) -> ObjectError | None:
    """The refusal to report for `error`, or `None` if it is the method's own error.

    A refusal is not stored under an idempotency key, so a retry runs the method again.
    """
    if isinstance(error, ExceptionGroup):
        refusals = [_refusal_for(it) for it in error.exceptions]
        return refusals[0] if all(refusals) else None
    if not isinstance(error, LeaseholdError) or isinstance(error, Rejected):
        return None
    if error.code in RETRY_CODES or (type(error) is ObjectError and error.code in REFUSALS):
        return ObjectError(error.code, error.message, too_large=is_too_large(error))
    if isinstance(error, NotMine | LeaseOver) or error.code == "SHARDING_NOT_READY":
        return ObjectError("UNREACHABLE", error.message)
    if isinstance(error, QuotaError) and error.retry_after is not None:
        return ObjectError("OVERLOADED", error.message)
    return error if isinstance(error, NotRun) and error.code == "INVALID_FIELD" else None
