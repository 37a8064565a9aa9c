"""How the end of a method or a task is told to the holder."""

import json
from collections.abc import Callable

from ..._core.channel import Message
from ..errors import ObjectError, Rejected
from .evidence import text_of, well_formed

MAX_ERROR_CHARS = 2000


def result_outcome(text: str) -> str:
    return f'{{"result":{text}}}'


def error_outcome(error: BaseException, evidence_of: Callable[[BaseException], Message] | None = None) -> str:
    if isinstance(error, Rejected):
        return json.dumps({"rejected": {"code": _cut(error.code), "message": _cut(error.message)}})
    message = f"{error.code}: {error}" if isinstance(error, ObjectError) else text_of(error)
    evidence = evidence_of(error) if evidence_of else {}
    return json.dumps({"error": {"name": type(error).__name__, "message": _cut(message), **evidence}})


def refusal_fields(refusal: ObjectError) -> Message:
    return {"code": refusal.code, "message": _cut(refusal.message)}


def _cut(text: str) -> str:
    return well_formed(text[:MAX_ERROR_CHARS])
