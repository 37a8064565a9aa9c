"""J9: bytes within the JSON of an argument, a result or an entry."""

import json
from base64 import b64decode, b64encode
from typing import Any

from .json import BadValue, from_json, to_json

TAG = "$leasehold:bytes"
BYTES = (bytes, bytearray, memoryview)


def tagged(value: object) -> Any:
    """A copy of `value` in which all bytes have their JSON form."""
    if isinstance(value, BYTES):
        return {TAG: b64encode(bytes(value)).decode()}
    if isinstance(value, dict):
        return {key: tagged(part) for key, part in value.items()}
    return [tagged(part) for part in value] if isinstance(value, list) else value


def _untagged(found: dict[str, Any]) -> object:
    """Only what `tagged` could have written counts as bytes."""
    if len(found) != 1 or not isinstance(text := found.get(TAG), str):
        return found
    try:
        data = b64decode(text)
    except ValueError:
        return found
    return data if b64encode(data).decode() == text else found


_decode = json.JSONDecoder(object_hook=_untagged).decode


def to_json_with_bytes(value: object) -> str:
    """A value without bytes costs no walk through it."""
    try:
        return to_json(value)
    except BadValue:
        return to_json(tagged(value))


def from_json_with_bytes(text: str) -> Any:
    return _decode(text) if TAG in text else from_json(text)
