"""Compares a stored state with the same state after it was decoded and encoded again."""

import json
from collections.abc import Iterator

from .json import from_json


def has_same_content(one: str, other: str) -> bool:
    """Whether two texts are the same JSON in any order. A set is stored as a list, whose order differs by process."""
    return one == other or _sorted_text(from_json(one)) == _sorted_text(from_json(other))


def _sorted_text(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(sorted(f"{json.dumps(name)}:{_sorted_text(part)}" for name, part in value.items())) + "}"
    if isinstance(value, list):
        return "[" + ",".join(sorted(map(_sorted_text, value))) + "]"
    return json.dumps(value)


def field_paths(text: str) -> set[str]:
    """The path of each field that is not null, such as `.phones[].label`."""
    return set(_paths(from_json(text), ""))


def _paths(value: object, path: str) -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from _paths(item, f"{path}[]")
    elif isinstance(value, dict):
        for name, part in value.items():
            if part is not None:
                yield f"{path}.{name}"
                yield from _paths(part, f"{path}.{name}")
