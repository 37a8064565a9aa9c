"""One call of a method, as its caller sees it.

A call is one line. The holder finds the object's owner, and repeats the call through moves and crashes. The code here
checks and encodes the line, and turns the outcome into a result or an exception.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from copy import deepcopy
from typing import Any

from ..._core.caller import noted
from ..._core.channel import Message
from ..definitions.definition import MAX_IDEMPOTENCY_KEY_BYTES, MAX_KEY_BYTES, check_key
from ..errors import (
    CONSTRAINT_CODE,
    NOT_FOUND_CODE,
    MethodError,
    NotFound,
    NotRun,
    ObjectError,
    Rejected,
    constraint_violated,
)
from ..idempotency import check_repeat
from ..owner.block import refuse_inside_turn
from ..tracing import call_span
from ..values.binary import from_json_with_bytes
from ..values.json import BadValue
from ..values.typed import Values, bounded
from .requests import Exchange, Requests, note_call, timeout_ms


def method_line(kind: str, key: str, method: str, arguments: list[str]) -> Message:
    """The fields that a call and a message have in common. `arguments` are JSON texts."""
    check_argument("key", key, MAX_KEY_BYTES)
    try:
        return {"kind": kind, "key": key, "method": method, "args": bounded(f"[{','.join(arguments)}]")}
    except BadValue as error:
        raise bad_argument(f"{kind}.{method}: arguments: {error}", too_large=error.too_large) from error


def check_argument(field: str, key: object, limit: int) -> None:
    try:
        check_key(field, key, limit)
    except ObjectError as error:
        raise _not_run(error) from None


@contextmanager
def before_sending() -> Iterator[None]:
    """Turns a failed check of a call or a read into `NotRun`, because nothing has been sent yet."""
    try:
        yield
    except ObjectError as error:
        raise _not_run(error) from None


def _not_run(error: ObjectError) -> NotRun:
    return noted(NotRun(error.code, error.message, error.message))


def bad_argument(why: str, *, too_large: bool = False) -> NotRun:
    return noted(NotRun("INVALID_ARGUMENT", why, why, too_large=too_large))


class Call:
    __slots__ = ("_exchange", "_line", "_refusals", "_requests", "_results")

    def __init__(self, requests: Requests, line: Message, results: Values, refusals: Values) -> None:
        self._requests = requests
        self._line = line
        self._results = results
        self._refusals = refusals
        self._exchange: Exchange = requests.call
        refuse_inside_turn("call", "use send, or call it after the turn")

    def with_options(self, idempotency_key: str | None, timeout: float) -> "Call":
        line = self._line
        line["type"] = "call"
        line["timeout_ms"] = timeout_ms(timeout)
        if idempotency_key is not None:
            check_argument("idempotency_key", idempotency_key, MAX_IDEMPOTENCY_KEY_BYTES)
            line["idempotency_key"] = idempotency_key
        check_repeat(idempotency_key)
        note_call(line)
        return self

    def of_attempt(self, exchange: Exchange) -> "Call":
        """Makes this the call of a task's attempt, which `exchange` sends."""
        self._line["type"] = "attempt_call"
        self._exchange = exchange
        return self

    async def run(self) -> Any:
        with call_span(self._line):
            return self._result(await self._requests.ask(self._line, self._exchange))

    def run_blocking(self) -> Any:
        with call_span(self._line):
            return self._result(self._requests.ask_blocking(self._line, self._exchange))

    def _result(self, answer: Message) -> Any:
        outcome = from_json_with_bytes(answer["outcome"])
        if "rejected" in outcome:
            raise noted(self._rejection(outcome["rejected"]))
        if "error" in outcome:
            failed = outcome["error"]
            raise noted(MethodError(failed["name"], failed["message"], too_large=answer.get("too_large", False)))

        try:
            return self._results.from_plain(outcome["result"])
        except BadValue as error:
            what = "{kind}.{method}".format_map(self._line)
            why = f"{what} has run, but its result{error.path} does not fit this definition of it: {error}"
            raise noted(ObjectError("INVALID_RESULT", why)) from error

    def _rejection(self, fields: Message) -> ObjectError:
        if fields["code"] == NOT_FOUND_CODE:
            return NotFound("NOT_FOUND", fields["message"])
        if fields["code"] == CONSTRAINT_CODE:
            return constraint_violated(fields["message"], fields["data"])

        received = fields.get("data")
        data = received
        if received is not None:
            # Another release may refuse with another type. The call was refused all the same, so keep the plain JSON.
            # Decode a copy, because a user's validator may change its input.
            with suppress(BadValue):
                data = self._refusals.from_plain(deepcopy(received))

        rejected = Rejected(fields["message"], fields["code"], data=data)
        rejected._leasehold_received = received
        return rejected
