"""Lists the public API of the Rust crates."""

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

from api_rustdoc import Crates, Json, body_of, kind_of, parts_of
from api_tools import CARGO, LINES, CheckError, run


def document(source: Path, target: Path, features: list[str]) -> list[Path]:
    """Writes the rustdoc JSON of each published crate of a workspace."""
    packages = json.loads(run(CARGO, "metadata", "--no-deps", "--format-version=1", cwd=source))["packages"]
    names = [package["name"] for package in packages if package["publish"] != []]
    environment = os.environ | {
        # The JSON output is unstable.
        "RUSTC_BOOTSTRAP": "1",
        "RUSTDOCFLAGS": "-Zunstable-options --output-format=json --cap-lints=allow",
        "CARGO_PROFILE_DEV_DEBUG": "false",
        "CARGO_INCREMENTAL": "0",
    }
    # Cargo does not know these files, so it would take old ones for fresh.
    shutil.rmtree(target / "doc", ignore_errors=True)
    selection = [*(f"--package={name}" for name in names), *(f"--features={name}" for name in features)]
    run(CARGO, "doc", "--locked", "--lib", "--no-deps", "--target-dir", target, *selection, cwd=source, env=environment)
    return [target / "doc" / f"{name.replace('-', '_')}.json" for name in names]


def listing(crates: Crates, settings: dict[str, Any]) -> str:
    """One block of lines for each root, and for each type that a root takes or returns."""
    known = {path for paths in crates.paths.values() for path in paths}
    if unknown := [root for root in settings["roots"] if root not in known]:
        raise CheckError(f"api/roots.toml names what does not exist: {', '.join(unknown)}")
    prefixes = tuple(f"{root}::" for root in settings["roots"])

    def is_root(path: str) -> bool:
        return f"{path}::".startswith(prefixes)

    def paths_of(item: int) -> list[str]:
        importable = {path for path in crates.paths[item] if path.partition("::")[0] in settings["crates"]}
        return sorted(importable, key=lambda path: (not is_root(path), path.count("::"), path))

    modules = set(crates.modules.values()) | {it for it, item in crates.items.items() if kind_of(item) == "module"}
    roots = [item for item, paths in crates.paths.items() if item not in modules and any(map(is_root, paths))]
    reached, impls = crates.reach(sorted(roots, key=paths_of))
    # `_` stands for the path of a type that callers get, but cannot import.
    names = {it: (paths_of(it) or [f"_::{crates.definitions[it]['path'][-1]}"])[0] for it in reached}

    blocks: dict[str, list[str]] = {name: [] for name in sorted(names.values())}
    for owner, line, remark in _lines(crates, names, impls):
        blocks[names[owner]].append(f"{line} // {remark}\n" if remark else f"{line}\n")
    for it, name in names.items():
        if it not in crates.items and not crates.is_ours(it):
            blocks[name].append(f"pub use {'::'.join(crates.definitions[it]['path'])} as {name}\n")
        blocks[name] += [f"pub use {name} as {alias}\n" for alias in paths_of(it)[1:] if is_root(alias)]
    return "\n".join("".join(dict.fromkeys(lines)) for lines in blocks.values() if lines)


def _is_open(item: Json) -> bool:
    """Whether callers can neither construct it nor match it without a wildcard."""
    body = body_of(item)
    shape = next(iter(body["kind"].values())) if isinstance(body.get("kind"), dict) else body
    hides = None in shape if isinstance(shape, list) else shape.get("has_stripped_fields")
    return bool(hides or body.get("has_stripped_variants") or "non_exhaustive" in item["attrs"])


def _is_required(item: Json) -> bool:
    default = {"function": "has_body", "assoc_type": "type", "assoc_const": "value"}[kind_of(item)]
    return not body_of(item)[default]


def _as_one_crate(crates: Crates, names: dict[int, str], impls: dict[int, int]) -> Json:
    """A crate whose nameless root module holds the public items, each named by its whole path."""
    index = dict(crates.items)
    for it in names.keys() & index.keys():
        kind, body = kind_of(index[it]), body_of(index[it])
        if kind in ("struct", "enum", "union", "trait"):
            own = sorted(impl for impl, owner in impls.items() if owner == it)
            body = body | {"implementations" if kind == "trait" else "impls": own}
        if kind == "struct" and _is_open(index[it]) and not parts_of(index[it]):
            # Whether private fields have names is private too.
            body["kind"] = {"plain": {"fields": [], "has_stripped_fields": True}}
        index[it] = index[it] | {"name": names[it], "inner": {kind: body}}
    root = next(iter(crates.modules.values()))
    module = {"is_crate": True, "is_stripped": False, "items": list(names)}
    index[root] = index[root] | {"name": None, "inner": {"module": module}}
    paths = {it: at | {"path": [names[it]]} if it in names else at for it, at in crates.definitions.items()}
    return crates.template | {"root": root, "index": index, "paths": paths}


def _lines(crates: Crates, names: dict[int, str], impls: dict[int, int]) -> Iterator[tuple[int, str, str]]:
    """What `public-api` prints, without the lines that others imply. Each comes with its item and a remark."""
    with NamedTemporaryFile("w", suffix=".json") as file:
        file.write(json.dumps(_as_one_crate(crates, names, impls)))
        file.flush()
        printed = [line.split(" ", 2) for line in run(LINES, file.name).splitlines()]
    rows = [(int(it), int(parent), line) for it, parent, line in printed]
    parents, texts = {it: parent for it, parent, _ in rows}, {it: line for it, _, line in rows}
    for it, parent, line in rows:
        item, outer = crates.items[it], crates.items[parent]
        kind, remark = kind_of(item), ""
        owner = next(above for above in (it, parent, parents.get(parent)) if above in names)
        if kind == "impl" and not body_of(item)["trait"]:
            continue
        if kind_of(outer) == "impl":
            if body_of(outer)["trait"] and kind != "assoc_type":
                continue
            if body_of(outer)["trait"] or body_of(outer)["generics"]["params"]:
                line = f"{line} in {texts[parent]}"
        elif kind_of(outer) == "trait" and kind != "impl" and _is_required(item):
            remark = "required"
        elif kind in ("struct", "enum", "variant") and _is_open(item):
            remark = "non-exhaustive"
        yield owner, line.replace("#[non_exhaustive] ", ""), remark
        if kind == "trait" and body_of(item)["is_dyn_compatible"]:
            yield owner, f"dyn {names[it]}", ""
