"""How the end of a method or a task is told to the holder."""

import json

from ..._core.channel import Message
from ..errors import ObjectError, Rejected

MAX_ERROR_CHARS = 2000


def result_outcome(text: str) -> str:
    return f'{{"result":{text}}}'


def error_outcome(error: BaseException) -> str:
    if isinstance(error, Rejected):
        return json.dumps({"rejected": {"code": _cut(error.code), "message": _cut(error.message)}})
    message = f"{error.code}: {error}" if isinstance(error, ObjectError) else _text_of(error)
    return json.dumps({"error": {"name": type(error).__name__, "message": _cut(message)}})


def refusal_fields(refusal: ObjectError) -> Message:
    return {"code": refusal.code, "message": _cut(refusal.message)}


def _text_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception as second:  # noqa: BLE001 - the holder must get an answer
        return f"its __str__ raised {type(second).__name__}"


def _cut(text: str) -> str:
    return text[:MAX_ERROR_CHARS].encode(errors="replace").decode()
