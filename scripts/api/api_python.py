"""Lists the public API of the Python package with griffe, by the paths under which callers import it."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import griffe  # type: ignore[import-not-found]  # Only the environment of scripts/api.sh has it.

PACKAGE = "leasehold"
# Bases that give a caller nothing to use.
MARKERS = ("ABC", "Generic")
# Special methods that callers do not call, or that every object has.
UNPROMISED = ("__del__", "__post_init__", "__repr__", "__str__")


def listing(sources: Path) -> str:
    """What each public module has in `__all__`, and what that returns."""
    package = griffe.load(PACKAGE, search_paths=[sources], allow_inspection=False, try_relative_path=False)
    exports = {
        f"{module.path}.{name}": _target(module[name]) for module in _modules(package) for name in module.exports
    }
    walker = _Walker({item.path: path for path, item in sorted(exports.items(), reverse=True)})
    return "".join(f"{line}\n" for name in sorted(exports) for line in walker.describe(exports[name], name, ()))


def _modules(module: Any) -> Iterator[Any]:
    if module.exports is not None:
        yield module
    for name, member in module.members.items():
        if not member.is_alias and member.is_module and not name.startswith("_"):
            yield from _modules(member)


def _target(item: Any) -> Any:
    return item.final_target if item.is_alias else item


def _named_in(expression: Any, scope: Any) -> Iterator[Any]:
    """The package's own objects in an annotation or a value."""
    for part in expression.iterate(flat=True) if isinstance(expression, griffe.Expr) else ():
        if isinstance(part, griffe.ExprName) and part.canonical_path.startswith(f"{PACKAGE}."):
            try:
                yield _target(scope.modules_collection[part.canonical_path])
            except (KeyError, griffe.AliasResolutionError):
                # A parameter of a function, or a name that one of our modules has imported from elsewhere.
                continue


def _value(expression: Any, scope: Any) -> str | None:
    """A default, or the value of the constant that it names."""
    if isinstance(expression, griffe.ExprName):
        for constant in _named_in(expression, scope):
            if constant.is_attribute:
                return _value(constant.value, constant)
    return None if expression is None else str(expression)


def _signature(function: Any) -> str:
    words, kinds = [], [parameter.kind.value for parameter in function.parameters]
    for parameter in function.parameters:
        stars = {"variadic positional": "*", "variadic keyword": "**"}.get(parameter.kind.value, "")
        annotation = f": {parameter.annotation}" if parameter.annotation else ""
        default = f" = {_value(parameter.default, function)}" if parameter.default and not stars else ""
        words.append(f"{stars}{parameter.name}{annotation}{default}")
    if "keyword-only" in kinds and "variadic positional" not in kinds:
        words.insert(kinds.index("keyword-only"), "*")
    if "positional-only" in kinds:
        words.insert(kinds.count("positional-only"), "/")
    return f"({', '.join(words)}) -> {function.returns}"


@dataclass
class _Walker:
    exported: dict[str, str]
    """The public path for each place of definition."""

    def unexported(self, annotation: Any, scope: Any) -> list[Any]:
        return [it for it in _named_in(annotation, scope) if it.is_class and it.path not in self.exported]

    def describe(self, item: Any, path: str, above: tuple[str, ...]) -> Iterator[str]:
        if item.is_class:
            bases = self.bases(item)
            yield f"class {path}({', '.join(bases)})" if bases else f"class {path}"
            yield from self.members(item, path, above)
            return
        yield from _function(item, path) if item.is_function else [_attribute(item, path)]
        # A class that callers cannot import is named after what returns it, so that it can be renamed.
        for result in self.unexported(item.returns if item.is_function else item.annotation, item):
            if result.path not in above:
                yield from self.members(result, f"{path}()" if item.is_function else path, (*above, result.path))

    def bases(self, item: Any) -> list[str]:
        ours = [self.exported[it.path] for it in item.mro() if it.path in self.exported]
        paths = [base.canonical_path for it in (item, *item.mro()) for base in it.bases]
        others = {path.rpartition(".")[2] for path in paths if not path.startswith(f"{PACKAGE}.")}
        return [*ours, *sorted(others.difference(MARKERS))]

    def members(self, owner: Any, path: str, above: tuple[str, ...]) -> Iterator[str]:
        for name, member in sorted(owner.all_members.items()):
            member = _target(member)
            if name == "__init__":
                # Callers cannot make a class that takes one of our private classes.
                takes_private = any(self.unexported(it.annotation, member) for it in member.parameters)
                is_public = owner.path in self.exported and not takes_private
            else:
                is_special = name.endswith("__") and member.is_function and name not in UNPROMISED
                is_public = is_special or not name.startswith("_")
            if is_public:
                yield from self.describe(member, f"{path}.{name}", above)


def _function(function: Any, path: str) -> list[str]:
    labels = [label for label in ("classmethod", "staticmethod", "async") if label in function.labels]
    if str(function.returns).startswith(("AsyncGenerator[", "AsyncIterator[")):
        # Callers do not await an asynchronous generator.
        labels = [label for label in labels if label != "async"]
    remark = "  # abstract" if "abstractmethod" in function.labels else ""
    return [" ".join([*labels, f"def {path}{_signature(it)}{remark}"]) for it in function.overloads or [function]]


def _attribute(attribute: Any, path: str) -> str:
    owner, labels = attribute.parent, attribute.labels
    bases = [str(base) for base in owner.bases] if owner.is_class else []
    line = f"{path}: {attribute.annotation}" if attribute.annotation else path
    if any(base.endswith("Enum") for base in bases):
        return f"{line} = {attribute.value}"
    if "TypedDict" in bases:
        is_total = str(owner.keywords.get("total")) != "False"
        marker = str(attribute.annotation).partition("[")[0]
        required = marker == "Required" or (is_total and marker != "NotRequired")
        return f"{line}  # required" if required else line
    is_frozen = owner.is_class and any("frozen=True" in str(it.value) for it in owner.decorators)
    if is_frozen or ("property" in labels and "writable" not in labels):
        return f"{line}  # read-only"
    return line
