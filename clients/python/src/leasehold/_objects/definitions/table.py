"""The user's own tables, as a kind declares them.

A turn inserts rows into a `Table`. The rows of a `DerivedTable` are a function of an object's key and state. This package
only computes rows. The holder writes them, in the commit of the turn.
"""

import inspect
from collections.abc import Callable, Iterable
from types import NoneType, UnionType
from typing import Any, Generic, TypeVar, Union, get_args, get_origin

from ..._core.channel import Message
from ..._core.errors import InvalidOption
from ..values.hints import alias_value, annotations_of, is_alias, resolved
from ..values.json import SURROGATE, size_of
from ..values.rows import RowType

R = TypeVar("R")

# PostgreSQL cuts a longer name.
MAX_NAME_BYTES = 63
MAX_VERSION = 2**31 - 1


class Table(Generic[R]):
    """One of your own tables, into which turns insert rows. List it in `inserts` of each kind that does.

    A column refuses a `time` with an offset, an unknown label of an enum, and more digits than a `timestamptz` keeps.
    It also refuses bytes or NUL in JSON, and inner arrays of different lengths. Triggers run with the role's own search
    path.
    """

    def __init__(self, name: str, row: type[R]) -> None:
        """Declares a table that your own migrations create. Raises `InvalidOption`.

        Args:
            name: `TABLE` or `SCHEMA.TABLE`, without SQL's quotes. The default schema is `public`. SQLite ignores it.
            row: A dataclass or a Pydantic model. Each field is a column, by its name or by its Pydantic alias. The
                table's other columns get their defaults.
        """
        if not isinstance(name, str) or name.count(".") > 1:
            raise InvalidOption(f"a table's name must be TABLE or SCHEMA.TABLE, not {name!r:.160}")
        for part in name.split("."):
            _check_name(f"each part of the table's name {name!r:.160}", part)
        self.name = name
        """The name as it was given."""

        try:
            self._rows = RowType(row)
        except TypeError as error:
            raise InvalidOption(f"table {name}: {error}") from error

        columns = self._rows.columns
        for column in columns:
            _check_name(f"table {name}: a column's name", column)
            if columns.count(column) > 1:
                raise InvalidOption(f"table {name}: two fields have the column {column}")

    def __repr__(self) -> str:
        return f"<Table {self.name}>"


class DerivedTable:
    """A table whose rows follow the states of one kind."""

    def __init__(self, name: str, key: str, version: int, function: Callable[[str, Any], object]) -> None:
        if not callable(function) or inspect.iscoroutinefunction(function):
            raise InvalidOption(f"table {name}: its function must be a plain `def` that takes a key and a state")
        _check_name(f"table {name}: key", key)
        if type(version) is not int or not 1 <= version <= MAX_VERSION:
            raise InvalidOption(f"table {name}: version must be a whole number from 1 to {MAX_VERSION}, not {version!r}")

        self.table: Table[Any] = Table(name, _row_class(name, function))
        self.key = key
        self.version = version
        self.function = function


class Tables:
    """The tables of one kind, by their names as declared."""

    def __init__(self, kind: str, inserts: Iterable[Table[Any]]) -> None:
        self._kind = kind
        self.inserted: dict[str, Table[Any]] = {}
        self.derived: dict[str, DerivedTable] = {}

        listed = list(inserts) if isinstance(inserts, Iterable) else None
        if listed is None or not all(isinstance(it, Table) for it in listed):
            raise InvalidOption("inserts must be a list of leasehold.Table")
        for table in listed:
            self._check_new(table.name)
            if not table._rows.columns:
                raise InvalidOption(f"table {table.name}: a row that is inserted needs at least one field")
            self.inserted[table.name] = table

    def __bool__(self) -> bool:
        return bool(self.inserted or self.derived)

    def add(self, derived: DerivedTable) -> None:
        self._check_new(derived.table.name)
        self.derived[derived.table.name] = derived

    def _check_new(self, name: str) -> None:
        if _qualified(name) in map(_qualified, [*self.inserted, *self.derived]):
            raise InvalidOption(f"kind {self._kind} has the table {name} already")

    def line(self) -> Message:
        """The line that declares the tables to the holder."""
        derived = [_declared(it.table) | {"key": it.key, "version": it.version} for it in self.derived.values()]
        inserted = [_declared(it) for it in self.inserted.values()]
        return {"type": "tables", "kind": self._kind, "tables": derived + inserted}


def _declared(table: Table[Any]) -> Message:
    return {"name": table.name, "columns": table._rows.columns}


def _qualified(name: str) -> str:
    return name if "." in name else f"public.{name}"


def _check_name(what: str, name: object) -> None:
    is_text = isinstance(name, str) and "\0" not in name and not SURROGATE.search(name)
    if not is_text or not 1 <= size_of(str(name)) <= MAX_NAME_BYTES:
        raise InvalidOption(f"{what} must be 1 to {MAX_NAME_BYTES} bytes of UTF-8 without NUL, not {name!r:.160}")


def _row_class(table: str, function: Callable[..., Any]) -> Any:
    """The class of rows that the function's annotation names."""
    function = inspect.unwrap(function)
    try:
        hint = resolved(annotations_of(function).get("return"), getattr(function, "__globals__", {}))
    except (TypeError, NameError) as error:
        raise InvalidOption(f"table {table}: the return type of its function: {error}") from error

    classes = _classes_in(hint)
    if len(classes) != 1:
        raise InvalidOption(f"table {table}: annotate its function with the row's class, as `Row | None` or `list[Row]`")
    return classes.pop()


def _classes_in(hint: Any) -> set[Any]:
    if is_alias(hint):
        return _classes_in(alias_value(hint))
    if get_origin(hint) in (Union, UnionType, list):
        return {cls for it in get_args(hint) for cls in _classes_in(it)}
    return set() if hint in (None, NoneType) else {hint}
