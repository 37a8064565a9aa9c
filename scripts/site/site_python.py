"""Finds the public names and options of the Python package that have no explanation."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import griffe  # type: ignore[import-not-found]  # Only the site's environment has it.


def unexplained(sources: Path, modules: Iterable[str]) -> list[str]:
    """Checks what each module lists in `__all__`, and the members of those classes."""
    loaded = [griffe.load(module, search_paths=[sources], docstring_parser="google") for module in modules]
    return [f"{path} is not explained" for module in loaded for name in module.exports for path in _check(module[name])]


def _check(item: Any) -> Iterator[str]:
    if not item.has_docstring and item.name != "__init__":
        yield item.path
    if item.is_function:
        yield from _check_options(item)
    elif item.is_class:
        for name, member in item.members.items():
            if name == "__init__" or not name.startswith("_"):
                yield from _check(member)


def _check_options(function: Any) -> Iterator[str]:
    sections = function.docstring.parsed if function.docstring else []
    entries = [entry for section in sections if section.kind.value == "parameters" for entry in section.value]
    explained = {entry.name.lstrip("*") for entry in entries if entry.description.strip()}
    if function.name == "__init__":
        # An argument that becomes an attribute is explained there.
        explained |= set(function.parent.attributes)
    for parameter in function.parameters:
        is_option = parameter.default is not None or parameter.kind.value == "keyword-only"
        if is_option and parameter.name not in explained:
            yield f"{function.path}({parameter.name})"
