"""K11: puts a row's unknown fields back into the records that they came from, and into no others."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from ._json import to_json
from ._outline import Node

# How many different fields are tried one by one, when together they change how the row is read.
MAX_TRIALS = 32


class Carry:
    """Finds out what a turn has made of each record. Both outlines must still hold their sources."""

    def __init__(self, before: Node, after: Node) -> None:
        self._before, self._after = before, after
        by_identity = {id(it.source): it for it in before.walk() if it.source is not None}
        # Each container after the turn, with what it was before.
        self._origins = {it: by_identity[id(it.source)] for it in after.walk() if id(it.source) in by_identity}
        self._kept = set(self._origins.values())
        self._replaced: set[Node] = set()
        for new, old in list(self._origins.items()):
            self._pair_parts(old, new)
        self._pair(before, after)
        added = {type(it.source) for it in after.walk() if it not in self._origins}
        self.lost = list(self._lost(before, added, is_replaced=False))
        """The path and name of each field that is neither carried nor removed with its record."""

    def encode(self, reads_the_same: Callable[[str], bool]) -> str:
        """The new row. A field that changes how the row is read is one that a validator knows, and is left out."""
        groups: defaultdict[object, list[tuple[Node, Node, str]]] = defaultdict(list)
        for new, old in self._origins.items():
            for name in old.unknown if isinstance(old.value, dict) and isinstance(new.value, dict) else ():
                if name not in new.value:
                    groups[type(old.source), name].append((old, new, name))

        def attempt(fields: list[tuple[Node, Node, str]]) -> str | None:
            for old, new, name in fields:
                new.value[name] = old.unknown[name]
            if reads_the_same(text := to_json(self._after.value)):
                return text
            for _, new, name in fields:
                del new.value[name]
            return None

        if text := attempt([it for group in groups.values() for it in group]):
            return text
        for trial, group in enumerate(groups.values()):
            if trial < MAX_TRIALS:
                attempt(group)
            else:
                self.lost += [(old.path, name) for old, _, name in group]
        return to_json(self._after.value)

    def _pair(self, old: Node, new: Node) -> None:
        """`new` has the place of `old`."""
        if old in self._kept or old in self._replaced:
            return
        if new in self._origins or not _is_same_type(old, new):
            self._replaced.add(old)
            return
        self._origins[new] = old
        self._kept.add(old)
        self._pair_parts(old, new)

    def _pair_parts(self, old: Node, new: Node) -> None:
        if isinstance(old.value, dict):
            self._exclude_moves(old, new)
            for key in old.parts.keys() & new.parts.keys():
                self._pair(old.parts[key], new.parts[key])
        else:
            self._pair_items(old, new)

    def _exclude_moves(self, old: Node, new: Node) -> None:
        """A copy that equals what another key had may have come from there. Then neither key says which is which."""
        copies = {key: it for key, it in new.parts.items() if it not in self._origins and isinstance(it.value, dict)}
        changed = {_content_of(it): it for key, it in old.parts.items() if copies and it.value != new.value.get(key)}
        for key, part in copies.items() if changed else ():
            if (source := changed.get(_content_of(part))) and _strings(old.value.get(key)) != _strings(part.value):
                self._replaced |= {source, old.parts.get(key, source)}

    def _pair_items(self, old: Node, new: Node) -> None:
        # Among items that are still the same objects, an equal one that is not is a new item.
        is_same_list = old.source is new.source and any(it.source is not None for it in old.parts.values())
        is_copy = not is_same_list and not any(it in self._origins for it in new.parts.values())
        for olds, news in _groups(old, new, _id_of):
            if len(olds) == len(news) == 1:
                self._pair(old.parts[olds[0]], new.parts[news[0]])
        is_appended = is_copy and _is_appended(old.value, new.value)
        equals = _groups(old, new, _content_of) if is_copy else []
        may_be_edited = len(old.value) == len(new.value) and not all(olds for olds, _ in equals)
        for olds, news in equals:
            has_moved = len(olds) == len(news) == 1
            if has_moved and may_be_edited:  # Counting up [1, 2] gives [2, 3], in which nothing has moved.
                has_moved = _strings(old.value[news[0]]) != _strings(new.value[news[0]])
            if has_moved or olds == news or is_appended:
                for one, other in zip(olds, news, strict=False):
                    self._pair(old.parts[one], new.parts[other])
        if any(it not in self._origins for it in new.parts.values()):
            self._replaced.update(old.parts.values())

    def _lost(self, old: Node, added: set[type], is_replaced: bool) -> Iterator[tuple[str, str]]:
        """A record that is gone counts as removed, unless another has its place or could be its changed copy."""
        is_kept = old in self._kept
        is_replaced = not is_kept and (is_replaced or old in self._replaced)
        if isinstance(old.value, list) or not is_kept and (is_replaced or type(old.source) in added):
            yield from ((old.path, name) for name in old.unknown)
        for part in old.parts.values():
            yield from self._lost(part, added, is_replaced)


def _is_same_type(old: Node, new: Node) -> bool:
    if type(old.source) is not type(new.source) or type(old.value) is not type(new.value):
        return False
    if not (old.unknown and isinstance(old.source, dict)):
        return True
    # A TypedDict has no class of its own, and any string in it may be the tag of a union.
    return old.value.keys() == new.value.keys() and _strings(old.value) == _strings(new.value)


def _strings(value: object) -> dict[str, str] | None:
    return {key: it for key, it in value.items() if isinstance(it, str)} if isinstance(value, dict) else None


def _groups(old: Node, new: Node, key_of: Callable[[Node], object]) -> list[tuple[list[int], list[int]]]:
    """The indexes of the items that share a key, in each list."""
    groups: defaultdict[object, tuple[list[int], list[int]]] = defaultdict(lambda: ([], []))
    for side, node in enumerate((old, new)):
        for at, item in node.parts.items():
            if (key := key_of(item)) is not None:
                groups[type(item.source), key][side].append(at)
    return list(groups.values())


def _id_of(item: Node) -> object:
    found = item.value.get("id") if isinstance(item.value, dict) else None
    return found if isinstance(found, str | int) else None


def _content_of(item: Node) -> object:
    return json.dumps(item.value, sort_keys=True)


def _is_appended(old: list[Any], new: list[Any]) -> bool:
    return new[: len(old)] == old and new[-len(old) :] != old
