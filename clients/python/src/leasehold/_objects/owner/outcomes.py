"""Encodes the outcome of a method or a task for the holder: a result, a rejection or an error."""

import json
from collections.abc import Callable

from ..._core.channel import Message
from ..errors import TOO_LARGE_MARK, ObjectError, Rejected, is_marked_too_large, mark_too_large
from .evidence import text_of, well_formed

MAX_ERROR_CHARS = 2000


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
    return {"code": refusal.code, "message": _shortened(refusal.message)}


def _shortened(text: str) -> str:
    if len(text) > MAX_ERROR_CHARS and is_marked_too_large(text):
        text = mark_too_large(text[: MAX_ERROR_CHARS - len(TOO_LARGE_MARK)])
    return well_formed(text[:MAX_ERROR_CHARS])
