"""Joins the rustdoc JSON of our crates, and finds the items that are public.

rustdoc writes one file for each crate, and the tools that read it do not follow a re-export into another file.
"""

import json
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# The keys under which an item lists the ids of its parts.
PARTS = ("items", "fields", "variants", "tuple")
# Traits that only the compiler can name.
UNSTABLE = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}


def kind_of(item: Json) -> str:
    return str(next(iter(item["inner"])))


def body_of(item: Json) -> Any:
    return item["inner"][kind_of(item)]


def _objects(value: Any) -> Iterator[Json]:
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for inner in value:
            yield from _objects(inner)


def _part_lists(value: Any) -> Iterator[list[int | None]]:
    for it in _objects(value):
        for key in PARTS:
            # `tuple` is also the name of a type, whose elements are no ids.
            if isinstance(it.get(key), list) and not any(isinstance(part, dict) for part in it[key]):
                yield it[key]


def parts_of(item: Json) -> list[int]:
    """The fields, variants or associated items."""
    return [part for parts in _part_lists(item["inner"]) for part in parts if part is not None]


def _mentions(value: Any) -> list[int]:
    return [it["id"] for it in _objects(value) if it.get("id") is not None]


class Crates:
    """The items of several crates, under ids that are the same in all of them."""

    def __init__(self, files: Iterable[Path]) -> None:
        self.items: dict[int, Json] = {}
        self.definitions: dict[int, Json] = {}
        """Where each item that a signature mentions is defined, also those of other people's crates."""
        self.modules: dict[str, int] = {}
        """Each crate's root module."""
        self._ids: dict[object, int] = {}
        for file in sorted(files):
            self.template: Json = json.loads(file.read_text())
            self._add(file.stem, self.template)
        self.paths: dict[int, list[str]] = defaultdict(list)
        """Every path by which an item can be imported."""
        for name, module in self.modules.items():
            self._walk(module, name, ())

    def _add(self, name: str, crate: Json) -> None:
        def shared(local: int) -> int:
            definition = crate["paths"].get(str(local))
            key = (definition["kind"], *definition["path"]) if definition else (name, local)
            return self._ids.setdefault(key, len(self._ids))

        self.modules[name] = shared(crate["root"])
        self.definitions |= {shared(int(local)): definition for local, definition in crate["paths"].items()}
        for item in crate["index"].values():
            if item["crate_id"] != 0 or (kind_of(item) == "impl" and body_of(item)["blanket_impl"]):
                continue
            item |= {"links": {}, "docs": None}
            for parts in _part_lists(item["inner"]):
                parts[:] = [None if part is None else shared(part) for part in parts]
            for it in _objects(item):
                if it.get("id") is not None:
                    it["id"] = shared(it["id"])
                it |= {key: [] for key in ("impls", "implementations") if key in it}
            self.items[item["id"]] = item

    def _exports(self, module: int, seen: tuple[int, ...] = ()) -> Iterator[tuple[str, int]]:
        for part in parts_of(self.items[module]):
            item = self.items[part]
            if kind_of(item) != "use":
                yield item["name"], part
            elif not (use := body_of(item))["is_glob"]:
                yield use["name"], use["id"]
            elif use["id"] in self.items and use["id"] not in seen:
                yield from self._exports(use["id"], (*seen, module))

    def _walk(self, item: int, path: str, parents: tuple[int, ...]) -> None:
        self.paths[item].append(path)
        if item in self.items and kind_of(self.items[item]) == "module" and item not in parents:
            for name, export in self._exports(item):
                self._walk(export, f"{path}::{name}", (*parents, item))

    def is_ours(self, item: int) -> bool:
        return item in self.definitions and self.definitions[item]["path"][0] in self.modules

    def _subjects(self, impl: Json) -> list[int]:
        """Our types and traits in the header of an impl. It is public if they all are."""
        header = [body_of(impl)["for"], body_of(impl)["trait"]]
        return [item for item in _mentions(header) if self.is_ours(item)]

    def _impls(self) -> Iterator[Json]:
        for item in self.items.values():
            if kind_of(item) == "impl" and not body_of(item)["is_negative"]:
                trait = body_of(item)["trait"]
                if not trait or self.definitions[trait["id"]]["path"][-1] not in UNSTABLE:
                    yield item

    def _used_by(self, item: Json) -> Iterator[int]:
        """Our types in the signatures of an item and its parts."""
        if not (kind_of(item) == "impl" and body_of(item)["is_synthetic"]):
            yield from filter(self.is_ours, _mentions(item["inner"]))
        for part in parts_of(item):
            if part in self.items:
                yield from self._used_by(self.items[part])

    def reach(self, roots: Iterable[int]) -> tuple[list[int], dict[int, int]]:
        """Returns the public items, and their impls with their owners."""
        reached = dict.fromkeys(roots)
        impls: dict[int, int] = {}
        candidates = defaultdict(list)
        for impl in self._impls():
            for subject in self._subjects(impl):
                candidates[subject].append(impl)
        queue = deque(reached)
        while queue:
            current = queue.popleft()
            sources = [self.items[current]] if current in self.items else []
            for impl in candidates[current]:
                if all(subject in reached for subject in self._subjects(impl)):
                    impls[impl["id"]] = self._subjects(impl)[0]
                    sources.append(impl)
            for source in sources:
                for used in self._used_by(source):
                    if used not in reached:
                        reached[used] = None
                        queue.append(used)
        return list(reached), impls
