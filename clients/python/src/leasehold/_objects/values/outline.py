"""Finds the fields of a row that its class does not know.

An outline is the tree of the JSON objects and lists in an encoded state or entry. Each node knows the Python value that
it encodes, which is its source. Comparing the outline with the stored row shows which fields decoding has left out, and
`carry` puts those back after the turn.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from .records import record_of

Path = tuple[str, ...]
# The scalars of a list item, by the keys that lead to them.
Columns = dict[Path, tuple[str, ...]]


@dataclass(slots=True, eq=False)
class Node:
    """A JSON object or list."""

    value: Any
    source: Any
    """The part of the state that it encodes, or `None` if that is not known."""
    path: str
    pattern: str
    """The path without list indexes and map keys."""
    parts: dict[Any, Node] = field(default_factory=dict)
    """The containers in it, by key or index."""
    unknown: dict[str, Any] = field(default_factory=dict)
    """The row's fields that decoding has left out here.

    In a list's node, they are the fields of stored items that could not be matched with a decoded item.
    """

    def walk(self) -> Iterator[Node]:
        yield self
        for part in self.parts.values():
            yield from part.walk()


def outline(source: Any, value: Any, path: str = "state", pattern: str = "state") -> Node:
    """Builds the outline of `value`, which is the encoded `source`."""
    while getattr(type(source), "__pydantic_root_model__", False):
        source = source.root
    node = Node(value, source, path, pattern)
    if isinstance(value, dict | list):
        sources = _sources(source, value)
        is_record = record_of(source) is not None
        for step, part in value.items() if isinstance(value, dict) else enumerate(value):
            if isinstance(part, dict | list):
                inner = f"{path}.{step:.64}" if isinstance(step, str) else f"{path}[{step}]"
                node.parts[step] = outline(sources.get(step), part, inner, f"{pattern}.{step if is_record else '*'}")
    return node


def _sources(source: Any, value: Any) -> dict[Any, Any]:
    """Maps each key or index of `value` to the part of `source` that it encodes, as far as that is known."""
    if isinstance(value, list):
        return dict(enumerate(source)) if isinstance(source, list | tuple | deque) and len(source) == len(value) else {}
    if record := record_of(source):
        return {key: getattr(source, name, None) for key, name in record.attributes.items()}
    if not isinstance(source, dict):
        return {}
    # Keys that are not strings change in encoding, but keep their order.
    is_renamed = len(source) == len(value) and source.keys() != value.keys()
    return dict(zip(value, source.values(), strict=True)) if is_renamed else source


def unknown_fields(source: Any, value: Any, row: Any, name: str = "state") -> Node | None:
    """Returns the outline of `source` with its unknown fields filled in, or `None` if it has none.

    `source` was just decoded from `row`, and `value` is `source` encoded again.
    """
    if value == row:
        return None
    before = outline(source, value, name, name)
    _find_unknown(before, row)
    return before if any(it.unknown for it in before.walk()) else None


def _find_unknown(node: Node, row: Any) -> None:
    """Fills in `unknown` for `node` and its parts. `row` is the stored JSON from which the node was decoded."""
    record = record_of(node.source)
    # A field that the model's own validators remove or rename is known to the model.
    left: Any = record.after_hooks(row) if record else row
    if isinstance(node.value, dict) and isinstance(left, dict):
        if isinstance(row, dict) and not (record and record.config.get("extra")):
            known = record.attributes if record else ()
            node.unknown = {key: row[key] for key in left if key in row and key not in node.value and key not in known}
        for key, part in node.parts.items():
            _find_unknown(part, left.get(key))
    elif isinstance(node.value, list) and isinstance(left, list) and node.parts:
        _find_in_items(node, left)


def _find_in_items(node: Node, row: list[Any]) -> None:
    """Matches the items of a stored list with those of `node`, and looks for unknown fields in each.

    A set or a validator may have changed the order. So items are recognised by the values that decoding has left
    unchanged.
    """
    stored = [_columns(it) for it in row]
    decoded = [_columns(it) for it in node.value]
    before = Counter(pair for columns in stored for pair in columns.items())
    after = Counter(pair for columns in decoded for pair in columns.items())
    changed = {path for path, _ in (after - before) + (before - after)}

    # The indexes of the decoded items, by their unchanged values.
    places: defaultdict[object, deque[int]] = defaultdict(deque)
    if len(row) == len(node.value):
        for at, columns in enumerate(decoded):
            places[_without(columns, changed)].append(at)

    known = {path for path, _ in after}
    for item, columns in zip(row, stored, strict=True):
        candidates = places[_without(columns, changed)]
        if not candidates:
            node.unknown |= {".".join(path): None for path in columns if path not in known}
        elif part := node.parts.get(candidates.popleft()):
            _find_unknown(part, item)


def _without(columns: Columns, paths: set[Path]) -> object:
    return frozenset(pair for pair in columns.items() if pair[0] not in paths)


def _columns(item: object) -> Columns:
    """The scalars in `item`, by the keys that lead to them."""
    found: defaultdict[Path, list[str]] = defaultdict(list)
    waiting: list[tuple[Path, object]] = [((), item)]
    while waiting:
        path, value = waiting.pop()
        if isinstance(value, dict):
            waiting += (((*path, key), part) for key, part in value.items())
        elif isinstance(value, list):
            waiting += ((path, part) for part in value)
        else:
            found[path].append(repr(value))
    return {path: tuple(sorted(values)) for path, values in found.items()}
