"""Encodes the outcome of a method or a task for the holder: a result, a rejection or an error."""

import json
from collections.abc import Callable

from ..._core.channel import Message
from ..errors import ConstraintViolated, ObjectError, Rejected, violation_of
from .evidence import text_of, well_formed

MAX_ERROR_CHARS = 2000
# A long message keeps this much of its end, which has the root cause and the mark of what is too large.
KEPT_END_CHARS = 100


def result_outcome(text: str) -> str:
    return f'{{"result":{text}}}'


def rejected_outcome(rejected: Rejected, data: str | None = None) -> str:
    """`data` is the JSON text of the rejection's data, if the outcome has a reader for it."""
    code = json.dumps(_shortened(str(rejected.code)))
    message = json.dumps(_shortened(str(rejected.message)))
    more = "" if data is None else f', "data": {data}'
    return f'{{"rejected": {{"code": {code}, "message": {message}{more}}}}}'


def error_outcome(error: BaseException, evidence_of: Callable[[BaseException], Message] | None = None) -> str:
    if isinstance(error, Rejected):
        return rejected_outcome(error)
    message = f"{error.code}: {error}" if isinstance(error, ObjectError) else text_of(error)
    evidence = evidence_of(error) if evidence_of else {}
    return json.dumps({"error": {"name": type(error).__name__, "message": _shortened(message), **evidence}})


def refusal_fields(refusal: ObjectError) -> Message:
    fields: Message = {"code": refusal.code, "message": _shortened(refusal.message)}
    if isinstance(refusal, ConstraintViolated):
        fields["violation"] = violation_of(refusal)
    return fields


def _shortened(text: str) -> str:
    if len(text) > MAX_ERROR_CHARS:
        text = f"{text[: MAX_ERROR_CHARS - KEPT_END_CHARS - 1]}…{text[-KEPT_END_CHARS:]}"
    return well_formed(text)
