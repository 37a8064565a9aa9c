"""M1, M2: one call of a method, as its caller sees it."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ..._core.caller import noted
from ..._core.channel import Message
from ..definitions.definition import MAX_IDEMPOTENCY_KEY_BYTES, MAX_KEY_BYTES, check_key
from ..errors import NOT_FOUND_CODE, MethodError, NotFound, NotRun, ObjectError, Rejected
from ..owner.block import refuse_inside_turn
from ..tracing import call_span
from ..values.binary import from_json_with_bytes
from ..values.json import BadValue
from ..values.typed import Values, bounded
from .requests import Exchange, Requests, note_call, timeout_ms


def method_line(kind: str, key: str, method: str, arguments: list[str]) -> Message:
    """What a call and a message have in common. `arguments` are JSON texts."""
    check_argument("key", key, MAX_KEY_BYTES)
    try:
        return {"kind": kind, "key": key, "method": method, "args": bounded(f"[{','.join(arguments)}]")}
    except BadValue as error:
        raise bad_argument(f"{kind}.{method}: arguments: {error}") from error


def check_argument(field: str, key: object, limit: int) -> None:
    try:
        check_key(field, key, limit)
    except ObjectError as error:
        raise _not_run(error) from None


@contextmanager
def before_sending() -> Iterator[None]:
    """Around the checks of a call or a read, which has not run if they fail."""
    try:
        yield
    except ObjectError as error:
        raise _not_run(error) from None


def _not_run(error: ObjectError) -> NotRun:
    return noted(NotRun(error.code, error.message, error.message))


def bad_argument(why: str) -> NotRun:
    return noted(NotRun("INVALID_ARGUMENT", why, why))


class Call:
    __slots__ = ("_exchange", "_line", "_requests", "_results")

    def __init__(self, requests: Requests, line: Message, results: Values) -> None:
        self._requests, self._line, self._results = requests, line, results
        self._exchange: Exchange | None = None
        refuse_inside_turn("call", "use send, or call it after the turn")

    def with_options(self, idempotency_key: str | None, timeout: float) -> "Call":
        line = self._line
        line["type"], line["timeout_ms"] = "call", timeout_ms(timeout)
        if idempotency_key is not None:
            check_argument("idempotency_key", idempotency_key, MAX_IDEMPOTENCY_KEY_BYTES)
            line["idempotency_key"] = idempotency_key
        note_call(line)
        return self

    def of_attempt(self, exchange: Exchange) -> "Call":
        self._line["type"], self._exchange = "attempt_call", exchange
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
            code, message = outcome["rejected"]["code"], outcome["rejected"]["message"]
            raise noted(NotFound("NOT_FOUND", message) if code == NOT_FOUND_CODE else Rejected(message, code))
        if "error" in outcome:
            raise noted(MethodError(outcome["error"]["name"], outcome["error"]["message"]))
        try:
            return self._results.from_plain(outcome["result"])
        except BadValue as error:
            what = "{kind}.{method}".format_map(self._line)
            why = f"{what} has run, but its result{error.path} does not fit this definition of it: {error}"
            raise noted(ObjectError("INVALID_RESULT", why)) from error
