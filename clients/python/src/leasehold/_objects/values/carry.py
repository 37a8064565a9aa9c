"""K11: puts a row's unknown fields back into the records that they came from, and into no others."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from .json import to_json
from .outline import Node
from .records import record_of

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
        self._copies = _Copies(before, [it for it in after.walk() if it not in self._origins])
        self.lost = list(self._lost(before, is_replaced=False, is_in_removed=False))
        """The record and name of each field that is neither carried nor removed with its record."""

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
        # A trial shows nothing if the class reads the same row differently each time.
        trials = MAX_TRIALS if attempt([]) else 0
        for trial, group in enumerate(groups.values()):
            if trial < trials:
                attempt(group)
            else:
                self.lost += [(old, name) for old, _, name in group]
        return to_json(self._after.value)

    def _pair(self, old: Node, new: Node) -> None:
        """`new` has the place of `old`."""
        if old in self._kept or old in self._replaced or new in self._origins or ids_differ(old, new):
            return
        if not _is_same_type(old, new):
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
                self._replaced |= {it for it in (source, old.parts.get(key, source)) if not ids_differ(it, part)}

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
        self._find_replaced_items(old, new)

    def _find_replaced_items(self, old: Node, new: Node) -> None:
        """An item is replaced if a new one has its place among those that stay, unless both have ids that differ."""
        items = [self._origins.get(it, it) for it in new.parts.values()]
        staying = set(items) & set(old.parts.values())
        ids: defaultdict[object, set[object]] = defaultdict(set)
        for item, place in _places(items, staying):
            if item not in self._kept:
                ids[place].add(_id_of(item))
        for item, place in _places(list(old.parts.values()), staying):
            if ids[place] and (_id_of(item) is None or ids[place] & {None, _id_of(item)}):
                self._replaced.add(item)

    def _lost(self, old: Node, is_replaced: bool, is_in_removed: bool) -> Iterator[tuple[Node, str]]:
        """A record that is gone counts as removed, unless a new one has its place or looks like its copy."""
        is_gone = old not in self._kept
        if is_gone and old not in self._replaced and self._copies.have_other_ids(old):
            # Its parts are removed with it, however like those of a new record they are.
            for part in self._kept_parts(old):
                yield from self._lost(part, is_replaced=False, is_in_removed=False)
            return
        is_replaced = is_gone and (is_replaced or old in self._replaced or self._copies.has(old, is_in_removed))
        if isinstance(old.value, list) or is_replaced:
            yield from ((old, name) for name in old.unknown)
        for part in old.parts.values():
            yield from self._lost(part, is_replaced, is_gone)

    def _kept_parts(self, old: Node) -> Iterator[Node]:
        for part in old.parts.values():
            yield from (part,) if part in self._kept else self._kept_parts(part)


class _Copies:
    """Tells whether a new record looks like a copy of an old one. That is enough for a warning, not to carry fields."""

    def __init__(self, before: Node, added: list[Node]) -> None:
        self._patterns: defaultdict[object, set[str]] = defaultdict(set)
        for record in added:
            for trait in _traits(record):
                self._patterns[trait].add(record.pattern)
        self._counts = Counter(trait for it in before.walk() for trait in _traits(it)) if added else Counter()
        self._ids = set(map(_id_of, added)) - {None}

    def have_other_ids(self, old: Node) -> bool:
        """Whether `old` has an id, and new records have ids too, but not that one."""
        return bool(self._ids) and (old_id := _id_of(old)) is not None and old_id not in self._ids

    def has(self, old: Node, is_in_removed: bool) -> bool:
        for trait in _traits(old) if self._patterns else ():
            if trait[0] != "content" and self._counts[trait] > 1:
                continue
            # Items of one list often share a string, or have equal parts.
            ignored = {old.pattern} if is_in_removed or trait[0] == "string" else set()
            if self._patterns.get(trait, set()) - ignored:
                return True
        return False


def _traits(record: Node) -> list[tuple[str, type, object]]:
    """What a copy may have in common with a record. Only a record with the same id can be a copy of one with an id."""
    if not isinstance(record.value, dict) or not record.value:
        return []
    cls, strings = type(record.source), frozenset((_strings(record.value) or {}).items())
    if (record_id := _id_of(record)) is not None:
        return [("id", cls, record_id), ("content", cls, _content_of(record))]
    traits = [("content", cls, _content_of(record)), *(("string", cls, it) for it in strings)]
    return [*traits, ("strings", cls, strings)] if strings else traits


def _places(items: list[Node], staying: set[Node]) -> Iterator[tuple[Node, object]]:
    """Each item that does not stay, twice: with the nearest staying one on its left, and on its right."""
    for side, ordered in (("left", items), ("right", items[::-1])):
        neighbour = None
        for item in ordered:
            if item in staying:
                neighbour = item
            else:
                yield item, (side, neighbour)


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


def ids_differ(old: Node, new: Node) -> bool:
    """Whether both have an id, and not the same."""
    one, other = _id_of(old), _id_of(new)
    return one is not None and other is not None and one != other


def _id_of(item: Node) -> object:
    record = record_of(item.source)
    key = record and getattr(record.fields.get("id"), "serialization_alias", None) or "id"
    if key in item.parts:  # In a map, it is only one of the entries.
        return _content_of(item.parts[key]) if record else None
    return item.value.get(key) if isinstance(item.value, dict) else None


def _content_of(item: Node) -> object:
    return json.dumps(item.value, sort_keys=True)


def _is_appended(old: list[Any], new: list[Any]) -> bool:
    return new[: len(old)] == old and new[-len(old) :] != old
