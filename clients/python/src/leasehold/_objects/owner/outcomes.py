"""Encodes the outcome of a method or a task for the holder: a result, a rejection or an error."""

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
        return json.dumps({"rejected": {"code": _shortened(error.code), "message": _shortened(error.message)}})
    message = f"{error.code}: {error}" if isinstance(error, ObjectError) else text_of(error)
    evidence = evidence_of(error) if evidence_of else {}
    return json.dumps({"error": {"name": type(error).__name__, "message": _shortened(message), **evidence}})


def refusal_fields(refusal: ObjectError) -> Message:
    return {"code": refusal.code, "message": _shortened(refusal.message)}


def _shortened(text: str) -> str:
    return well_formed(text[:MAX_ERROR_CHARS])
