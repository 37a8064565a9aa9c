"""Bytes within the JSON of an argument, a result or an entry.

JSON has no bytes, so they are written as `{"$leasehold:bytes": "BASE64"}`. A user's dict may happen to have that form.
To tell it from bytes, the `$` of its key is written as a Unicode escape, which is still the same JSON.
"""

import json
import os
from base64 import b64decode, b64encode
from typing import Any

from .json import BadValue, from_json, to_json

TAG = "$leasehold:bytes"
BYTES = (bytes, bytearray, memoryview)
ESCAPED = r'"\u0024leasehold:bytes":"'
# JSON parsers and encoders do not keep escapes. So while they work, a mark at the start of the value stands for the
# escape in the key. The mark is random, and never leaves the process.
MARK = f"!{os.urandom(16).hex()}"
MARKED = f'"{TAG}":"{MARK}'


def escapes_to_marks(text: str) -> str:
    return text.replace("{" + ESCAPED, "{" + MARKED)


def marks_to_escapes(text: str) -> str:
    return text.replace(MARKED, ESCAPED)


def tagged(value: object, mark: str = MARK) -> Any:
    """Copies `value`, and replaces all bytes with their JSON form.

    If a user's dict only looks like that form, `mark` is put in front of its value.
    """
    if isinstance(value, BYTES):
        return {TAG: b64encode(bytes(value)).decode()}
    if isinstance(value, dict):
        if _bytes_in(value) is not None:
            return {TAG: mark + value[TAG]}
        return {key: tagged(part, mark) for key, part in value.items()}
    return [tagged(part, mark) for part in value] if isinstance(value, list) else value


def _bytes_in(found: dict[str, Any]) -> bytes | None:
    """The bytes that `found` encodes, or `None`. Only what `tagged` could have written counts as bytes."""
    if len(found) != 1 or not isinstance(text := found.get(TAG), str):
        return None
    try:
        data = b64decode(text)
    except ValueError:
        return None
    return data if b64encode(data).decode() == text else None


def _untagged(found: dict[str, Any]) -> object:
    if isinstance(text := found.get(TAG), str) and text.startswith(MARK):
        return found | {TAG: text.removeprefix(MARK)}
    return found if (data := _bytes_in(found)) is None else data


_decode = json.JSONDecoder(object_hook=_untagged).decode


def to_json_with_bytes(value: object) -> str:
    """Encodes `value`. It first tries plain JSON, so that a value without bytes needs no walk through its parts."""
    try:
        text = to_json(value)
        if TAG not in text:
            return text
    except BadValue:
        pass  # Unless bytes are the cause, the error is raised again below.
    return marks_to_escapes(to_json(tagged(value)))


def from_json_with_bytes(text: str) -> Any:
    return _decode(escapes_to_marks(text)) if TAG in text else from_json(text)
