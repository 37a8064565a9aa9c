"""Rows of the user's tables: their columns, their cells, and the mistakes in declaring them."""

import json
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any, Optional
from uuid import UUID

import leasehold
import pydantic
import pytest
from leasehold import InvalidOption, Kind, Table
from leasehold._objects.values.json import BadValue
from pydantic import BaseModel, ConfigDict, Field, RootModel, SecretStr, computed_field


@dataclass
class Cell:
    value: Any


@dataclass
class Price:
    amount: Decimal
    tags: set[str] = field(default_factory=set)


class Login(BaseModel):
    password: SecretStr


class Colour(Enum):
    RED = "red"


class Rank(IntEnum):
    FIRST = 1


def text_of(row: Any) -> str:
    return Table("t", type(row))._rows.encode(row)


def columns_of(kind: Kind[Any]) -> list[list[str]]:
    return [it["columns"] for it in kind._kind.tables.line()["tables"]]


@pytest.mark.parametrize(
    ("value", "cell"),
    [
        (None, None),
        (True, True),
        (2**70 + 1, 2**70 + 1),
        (0.1, 0.1),
        ("'\"é", "'\"é"),
        (Decimal("1.50"), "1.50"),
        (UUID(int=1), "00000000-0000-0000-0000-000000000001"),
        (date(2027, 1, 2), "2027-01-02"),
        (time(3, 4, 5, 6), "03:04:05.000006"),
        (datetime(2027, 1, 2, 3, tzinfo=timezone(timedelta(hours=2))), "2027-01-02T03:00:00+02:00"),
        (Colour.RED, "red"),
        (Rank.FIRST, 1),
        (bytearray(b"\0\xff"), {"bytes": "AP8="}),
        ([(1, None), [b"", {}]], [[1, None], [{"bytes": ""}, {"json": {}}]]),
        ({"bytes": "AP8="}, {"json": {"bytes": "AP8="}}),
        ({"at": [datetime(2027, 1, 2, tzinfo=UTC)]}, {"json": {"at": ["2027-01-02T00:00:00+00:00"]}}),
        (Price(Decimal("1.50"), {"b", "a"}), {"json": {"amount": "1.50", "tags": ["a", "b"]}}),
        (RootModel[list[dict[str, int]]]([{"a": 1}]), [{"json": {"a": 1}}]),
    ],
)
def x1_each_sort_of_value_has_its_cell(value: object, cell: object) -> None:
    assert text_of(Cell(value)) == json.dumps([cell], ensure_ascii=False, separators=(",", ":"))


def circle() -> list[object]:
    items: list[object] = []
    items.append(items)
    return items


@pytest.mark.parametrize(
    "value",
    [
        float("nan"),
        [float("-inf")],
        Decimal("NaN"),
        {1},
        timedelta(1),
        "\ud800",
        {"\ud800": 1},
        {1: 2},
        {"a": b""},
        Price("1.50"),
        Login(password="secret"),
        circle(),
        pytest.param(10**5000, id="5001 digits"),
    ],
)
def x1_a_value_without_a_cell_is_refused_by_its_column(value: object) -> None:
    with pytest.raises(BadValue) as raised:
        text_of(Cell(value))
    assert raised.value.path.startswith(".value")


def x2_equal_rows_have_equal_text() -> None:
    assert text_of(Cell({"a": {"x": 1, "y": 2}, "b": 3})) == text_of(Cell({"b": 3, "a": {"y": 2, "x": 1}}))


def a_models_columns_are_its_aliases_and_computed_fields_without_what_it_excludes() -> None:
    class Person(BaseModel):
        name: str = Field(alias="Full Name")
        photo: bytes = Field(serialization_alias="image")
        note: str = Field("", exclude=True)

        @computed_field(alias="first letter")
        def initial(self) -> str:
            return self.name[0]

    assert columns_of(Kind("k", initial=int, inserts=[Table("t", Person)])) == [["Full Name", "image", "first letter"]]
    assert text_of(Person(**{"Full Name": "Ann"}, photo=b"png")) == '["Ann",{"bytes":"cG5n"},"A"]'


def a_pydantic_dataclass_has_aliases_too() -> None:
    @pydantic.dataclasses.dataclass
    class Person:
        name: str = Field(alias="Name")

    assert columns_of(Kind("k", initial=int, inserts=[Table("t", Person)])) == [["Name"]]


def x1_a_field_without_a_column_is_refused_by_its_name() -> None:
    class Open(BaseModel):
        model_config = ConfigDict(extra="allow")

    misspelt = Cell(1)
    misspelt.valeu = 2
    for row, name in ((misspelt, ".valeu"), (Open(more=1), ".more")):
        with pytest.raises(BadValue) as raised:
            text_of(row)
        assert raised.value.path == name


def a_row_may_have_attributes_that_are_private_or_that_its_class_sets() -> None:
    @dataclass
    class Doubled:
        n: int

        def __post_init__(self) -> None:
            self.twice = 2 * self.n

    row = Doubled(1)
    row._note = "mine"
    assert text_of(row) == "[1]"


def x1_a_subclass_is_no_row_since_its_fields_would_be_lost() -> None:
    longer = make_dataclass("Longer", ["more"], bases=(Cell,))
    with pytest.raises(BadValue, match="expected Cell, not Longer"):
        Table("t", Cell)._rows.encode(longer(1, 2))


def annotated(hint: object) -> Any:
    def rows(key: str, state: int) -> None: ...

    rows.__annotations__["return"] = hint
    return rows


@pytest.mark.parametrize("hint", [Cell, Cell | None, Optional[Cell], list[Cell], "list[Cell] | None"])  # noqa: UP045
def the_columns_of_a_derived_table_come_from_its_functions_annotation(hint: object) -> None:
    kind = Kind("k", initial=int)
    function = annotated(hint)
    assert kind.table("t", key="id")(function) is function
    assert columns_of(kind) == [["value"]]


class Twice(BaseModel):
    a: int
    b: int = Field(alias="a")


async def slow(key: str, state: int) -> Cell: ...


@pytest.mark.parametrize(
    ("declare", "text"),
    [
        (lambda _: Table("a.b.c", Cell), "SCHEMA.TABLE"),
        (lambda _: Table("public.", Cell), "1 to 63 bytes"),
        (lambda _: Table("é" * 32, Cell), "1 to 63 bytes"),
        (lambda _: Table("a\0", Cell), "NUL"),
        (lambda _: Table("t", dict), "table t: a row must be a dataclass"),
        (lambda _: Table("t", Cell(1)), "table t: a row must be a dataclass"),
        (lambda _: Table("t", RootModel[int]), "table t: a row must be a dataclass"),
        (lambda _: Table("t", Twice), "two fields have the column a"),
        (lambda _: Table("t", make_dataclass("Long", ["x" * 64])), "a column's name"),
        (lambda _: Kind("k", initial=int, inserts=Table("t", Cell)), "inserts must be a list"),
        (lambda _: Kind("k", initial=int, inserts=[Table("t", make_dataclass("Empty", []))]), "at least one field"),
        (lambda _: Kind("k", initial=int, inserts=["t"]), "inserts must be a list"),
        (lambda kind: kind.table("public.listed", key="id")(annotated(Cell)), "has the table public.listed already"),
        (lambda kind: kind.table("t", key="")(annotated(Cell)), "table t: key"),
        (lambda kind: kind.table("t", key="id", version=0)(annotated(Cell)), "version"),
        (lambda kind: kind.table("t", key="id")(slow), "plain `def`"),
        (lambda kind: kind.table("t", key="id")(lambda key, state: None), "annotate"),
        (lambda kind: kind.table("t", key="id")(annotated(Cell | Price)), "annotate"),
        (lambda kind: kind.table("t", key="id")(annotated("Later")), "Later"),
    ],
)
def a_bad_declaration_is_refused_with_its_cause(declare: Any, text: str) -> None:
    kind = Kind("k", initial=int, inserts=[Table("listed", Cell)])
    with pytest.raises(InvalidOption) as raised:
        declare(kind)
    assert text in str(raised.value)


def a_kind_that_is_in_use_gets_no_further_table() -> None:
    kind = Kind("k", initial=int)
    leasehold.join("manager.invalid:1", name="a", store="sqlite:unused", kinds=[kind])
    with pytest.raises(InvalidOption, match="define its table t before `join`"):
        kind.table("t", key="id")(annotated(Cell))
