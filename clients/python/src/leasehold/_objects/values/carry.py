"""Puts a row's unknown fields back into the records that they came from, and into no others.

A row can have fields that the running code does not declare, as after a rollback. Decoding leaves them out, so storing
the state again would lose them. To carry them over, each record (a dataclass, a model or a dict) from before the turn
is paired with the record that it has become. The first choice is the same Python object. The second is the value at the
same key, or in a list, the item with the same `id` or the same content.

A record without a partner was either removed or replaced. Only the fields of a replaced record count as lost.
"Keeping unknown fields" in docs/internals/objects.md has the rules.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from .json import to_json
from .outline import Node
from .records import record_of

# Putting all unknown fields back may change what the row decodes to. They are then tried separately, grouped by class
# and name. This is the most groups that are tried. The fields of further groups are lost.
MAX_TRIALS = 32


class Carry:
    """Pairs the records before a turn with those after it.

    The nodes of both outlines must still have their `source`, the Python values that they encode.
    """

    def __init__(self, before: Node, after: Node) -> None:
        self._before = before
        self._after = after
        by_identity = {id(it.source): it for it in before.walk() if it.source is not None}

        # Maps each node after the turn to the node that it was before.
        self._origins = {it: by_identity[id(it.source)] for it in after.walk() if id(it.source) in by_identity}
        # The old nodes that have a partner.
        self._kept = set(self._origins.values())
        # The old nodes whose place a different record has taken.
        self._replaced: set[Node] = set()

        for new, old in list(self._origins.items()):
            self._pair_parts(old, new)
        self._pair(before, after)

        self._copies = _Copies(before, [it for it in after.walk() if it not in self._origins])
        self.lost = list(self._lost(before, is_replaced=False, is_in_removed=False))
        """The record and name of each field that is neither carried nor removed with its record."""

    def encode(self, reads_the_same: Callable[[str], bool]) -> str:
        """The new row, with the unknown fields. `reads_the_same` says whether a row still decodes to the new state.

        If adding a field changes the decoded state, a validator reads that field. So it is not really unknown, and it
        is left out.
        """
        # The fields to carry, grouped by the class of their record and by their name.
        groups: defaultdict[object, list[tuple[Node, Node, str]]] = defaultdict(list)
        for new, old in self._origins.items():
            if not isinstance(old.value, dict) or not isinstance(new.value, dict):
                continue
            for name in old.unknown:
                if name not in new.value:
                    groups[type(old.source), name].append((old, new, name))

        def attempt(fields: list[tuple[Node, Node, str]]) -> str | None:
            """Adds `fields` and returns the row, or takes them out again if they change how the row is read."""
            for old, new, name in fields:
                new.value[name] = old.unknown[name]
            text = to_json(self._after.value)
            if reads_the_same(text):
                return text
            for _, new, name in fields:
                del new.value[name]
            return None

        if text := attempt([it for group in groups.values() for it in group]):
            return text

        # Try the groups one by one. First check that the row without any of them decodes to the same state. If it does
        # not, the class decodes differently each time, and the trials would prove nothing.
        trials = MAX_TRIALS if attempt([]) else 0
        for trial, group in enumerate(groups.values()):
            if trial < trials:
                attempt(group)
            else:
                self.lost += [(old, name) for old, _, name in group]
        return to_json(self._after.value)

    def _pair(self, old: Node, new: Node) -> None:
        """Pairs `old` with `new`, which is now in its place.

        It does nothing if either has a partner already, or if they are different records.
        """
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
        """Keeps a dict's values from being paired by key if they seem to have moved between keys.

        If a new value equals the old value of another key, it may have been copied from there. The keys then do not
        show which record is which, so the old records at both keys count as replaced.
        """
        copies = {key: it for key, it in new.parts.items() if it not in self._origins and isinstance(it.value, dict)}
        if not copies:
            return
        changed = {_content_of(it): it for key, it in old.parts.items() if it.value != new.value.get(key)}
        if not changed:
            return

        for key, part in copies.items():
            source = changed.get(_content_of(part))
            if source is not None and _strings(old.value.get(key)) != _strings(part.value):
                self._replaced |= {it for it in (source, old.parts.get(key, source)) if not ids_differ(it, part)}

    def _pair_items(self, old: Node, new: Node) -> None:
        """Pairs the items of two lists: first by their ids, and then by their content."""
        # Content counts only if the whole list was copied. If some items are still the same Python objects, an item
        # that is merely equal to an old one is a new item.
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
        """Finds the items that were replaced: a new item is in their place, and the two do not have different ids.

        An item's place is given by its nearest neighbours among the items that stay.
        """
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
        """Yields the lost fields in and below `old`, each as its record and its name.

        A record without a partner normally counts as removed on purpose, and its fields are not reported. They are
        reported if a new record is in its place, or looks like a copy of it. The two flags say whether the parent of
        `old` was replaced, and whether it is gone.
        """
        is_gone = old not in self._kept
        if is_gone and old not in self._replaced and self._copies.have_other_ids(old):
            # The record's parts are removed with it, even if they look like those of a new record.
            for part in self._kept_parts(old):
                yield from self._lost(part, is_replaced=False, is_in_removed=False)
            return

        is_replaced = is_gone and (is_replaced or old in self._replaced or self._copies.has(old, is_in_removed))
        if isinstance(old.value, list) or is_replaced:
            yield from ((old, name) for name in old.unknown)
        for part in old.parts.values():
            yield from self._lost(part, is_replaced, is_gone)

    def _kept_parts(self, old: Node) -> Iterator[Node]:
        """The topmost nodes below `old` that have a partner."""
        for part in old.parts.values():
            if part in self._kept:
                yield part
            else:
                yield from self._kept_parts(part)


class _Copies:
    """Tells whether a new record looks like a copy of an old one.

    A resemblance is enough to report the old record's fields as lost, but too uncertain to carry them over.
    """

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
        """Whether a new record looks like a copy of `old`. `is_in_removed` says that the parent of `old` is gone."""
        if not self._patterns:
            return False

        for trait in _traits(old):
            sort, _, _ = trait
            # An id or a string that several old records had does not identify this one.
            if sort != "content" and self._counts[trait] > 1:
                continue
            # Items of one list often share a string, or have equal parts. So ignore such a match if the new record has
            # the same path as `old`, apart from indexes and map keys.
            ignored = {old.pattern} if is_in_removed or sort == "string" else set()
            if self._patterns.get(trait, set()) - ignored:
                return True
        return False


def _traits(record: Node) -> list[tuple[str, type, object]]:
    """What a copy may have in common with `record`, each as the sort of trait, the record's class and a value.

    A record that has an id can be copied only to one with the same id, so its strings do not count.
    """
    if not isinstance(record.value, dict) or not record.value:
        return []
    cls = type(record.source)
    strings = frozenset((_strings(record.value) or {}).items())
    if (record_id := _id_of(record)) is not None:
        return [("id", cls, record_id), ("content", cls, _content_of(record))]
    traits = [("content", cls, _content_of(record)), *(("string", cls, it) for it in strings)]
    return [*traits, ("strings", cls, strings)] if strings else traits


def _places(items: list[Node], staying: set[Node]) -> Iterator[tuple[Node, object]]:
    """Yields two places for each item that is not in `staying`.

    A place is a side, left or right, and the nearest item on that side that is in `staying`.
    """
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
    # At run time a TypedDict is a plain dict, so its class cannot tell the members of a union apart. Any string in it
    # may be the union's tag, so compare the keys and all strings.
    return old.value.keys() == new.value.keys() and _strings(old.value) == _strings(new.value)


def _strings(value: object) -> dict[str, str] | None:
    """The string fields of a dict, or `None` for any other value."""
    return {key: it for key, it in value.items() if isinstance(it, str)} if isinstance(value, dict) else None


def _groups(old: Node, new: Node, key_of: Callable[[Node], object]) -> list[tuple[list[int], list[int]]]:
    """Groups the items of two lists by class and `key_of`. Each group has its indexes in `old`, and those in `new`."""
    groups: defaultdict[object, tuple[list[int], list[int]]] = defaultdict(lambda: ([], []))
    for side, node in enumerate((old, new)):
        for at, item in node.parts.items():
            if (key := key_of(item)) is not None:
                groups[type(item.source), key][side].append(at)
    return list(groups.values())


def ids_differ(old: Node, new: Node) -> bool:
    """Whether both have an id, and the ids differ."""
    one = _id_of(old)
    other = _id_of(new)
    return one is not None and other is not None and one != other


def _id_of(item: Node) -> object:
    """The value of the record's field `id`, or `None` if it has none."""
    record = record_of(item.source)
    alias = getattr(record.fields.get("id"), "serialization_alias", None) if record else None
    key = alias or "id"
    if key in item.parts:
        # The id is itself a container. In a dataclass or a model, its content is the id. In a plain dict, it counts as
        # an ordinary value that happens to have the key `id`.
        return _content_of(item.parts[key]) if record else None
    return item.value.get(key) if isinstance(item.value, dict) else None


def _content_of(item: Node) -> object:
    return json.dumps(item.value, sort_keys=True)


def _is_appended(old: list[Any], new: list[Any]) -> bool:
    """Whether `new` is `old` with items added at the end, and could not also be `old` with items added in front."""
    return new[: len(old)] == old and new[-len(old) :] != old
