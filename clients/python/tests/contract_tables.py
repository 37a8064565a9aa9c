"""The tables and the rows of "Tables" in tests/contract/README.md."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

from leasehold import Kind, Table
from pydantic import BaseModel, Field

DDL = (Path(__file__).parents[3] / "tests/contract/tables.sql").read_text()


class Broken(Exception):
    pass


@dataclass
class Member:
    email: str | None = None
    team: str | None = None
    age: int | None = None


@dataclass
class Tag:
    box: str | None
    tag: str | None = None
    weight: int | None = None


@dataclass
class Booking:
    amount: int | None = None
    team: str | None = None
    receipt: str | None = None


@dataclass
class Named:
    name: str | None = None


class Sample(BaseModel):
    text: str | None = None
    short: str | None = None
    odd: str | None = Field(None, alias='it\'s "odd"')
    flag: bool | None = None
    small: int | None = None
    big: int | None = None
    ratio: float | None = None
    price: Decimal | None = None
    at: datetime | None = None
    day: date | None = None
    uuid: UUID | None = None
    data: bytes | None = None
    words: list[str | None] | None = None
    items: list[str | None] | None = Field(None, alias="list")
    doc: dict[str, Any] | None = None


def sample(**fields: Any) -> Sample:
    """Pydantic parses the other strings into the fields' types."""
    if fields.get("data") is not None:
        fields["data"] = bytes.fromhex(fields["data"])
    return Sample(**fields)


# Each table for inserts, with the function that makes its row from a script's fields.
INSERTED: dict[str, tuple[Table[Any], Callable[..., Any]]] = {
    "ledger": (Table("ledger", Booking), Booking),
    "teams": (Table("teams", Named), Named),
    "later": (Table("later", Named), Named),
    "samples": (Table("samples", Sample), sample),
}


def last_noted(field: str, state: list[Any]) -> Any:
    return next((it[field] for it in reversed(state) if isinstance(it, dict) and field in it), None)


def member(_: str, state: list[Any]) -> Member | None:
    fields = last_noted("member", state)
    if fields == "broken":
        raise Broken("no row")
    return None if fields is None else Member(**fields)


def tags(key: str, state: list[Any]) -> list[Tag]:
    return [Tag(**{"box": key} | fields) for fields in last_noted("tags", state) or []]


def box_kind(tables: list[str], on_alarm: Callable[[str], object]) -> Kind[list[Any]]:
    inserts = [INSERTED[name][0] for name in tables if name not in ("members", "tags")]
    kind: Kind[list[Any]] = Kind("box", initial=list, on_alarm=on_alarm, inserts=inserts)
    if "members" in tables:
        kind.table("public.members", key="person")(member)
    if "tags" in tables:
        kind.table("tags", key="box")(tags)
    return kind
