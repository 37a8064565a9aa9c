"""K11: a record with another id, or one that is put after a delete, inherits no unknown field."""

from dataclasses import dataclass, field
from random import Random
from typing import Any

import pytest
from leasehold import Kind
from pydantic import BaseModel, Field, TypeAdapter
from rooms import opened
from test_rollbacks import stored


@dataclass(frozen=True)
class Address:
    city: str = "Rome"


@dataclass
class Guest:
    id: Any = None
    home: Address = field(default_factory=Address)
    work: Address = field(default_factory=Address)
    partner: "Guest | None" = None
    friends: list["Guest"] = field(default_factory=list)
    seats: dict[str, "Guest"] = field(default_factory=dict)


class GuestModel(BaseModel):
    id: Any = None
    home: Address = Address()
    work: Address = Address()
    partner: "GuestModel | None" = None
    friends: list["GuestModel"] = []
    seats: dict[str, "GuestModel"] = {}


def draw_guest(random, depth, is_in_new=False):
    """A guest's row before and after a turn that gives some guests another id. All guests look alike."""
    number, is_other = random.getrandbits(32), random.random() < 0.3
    form, is_new = random.choice([int, str, lambda it: {"number": it}]), is_in_new or is_other
    parts = [draw_guest(random, depth - 1, is_new) for _ in range(4 if depth else 0)]

    def row(side):
        inner, unknown = [it[side] for it in parts], {} if side and is_new else {"new": number}
        own = {"id": form(number + (side and is_other)), "home": {"city": "Rome"} | unknown, "work": {"city": "Rome"}}
        partner, seats = (inner[0], {"id": inner[1]}) if inner else (None, {})
        return own | unknown | {"partner": partner, "seats": seats, "friends": inner[2:]}

    return row(0), row(1)


async def put_over(kind, row, hint, *values):
    """What a log and a map hold if `row` is read, and then each value is put in its place. `None` deletes it."""
    async with kind.open("a") as turn:
        turn.map("m").put("k", row)
        number = turn.log("l").append(row)
    async with kind.open("a") as turn:
        for entries, position in (turn.map("m", hint), "k"), (turn.log("l", hint), number):
            await entries.get(position)
            for value in values:
                entries.delete(position) if value is None else entries.put(position, value)
    return [await kind.at("a").map("m").get("k"), await kind.at("a").log("l").get(number)]


@pytest.mark.parametrize("cls", [Guest, GuestModel])
async def k11_a_record_with_another_id_inherits_nothing_wherever_it_stands(cls):
    build = TypeAdapter(cls).validate_python
    for seed in range(30):
        before, after = draw_guest(Random(seed), 1 + seed % 2)
        async with stored(cls, before) as shop:
            await shop.assign(state=build(after))
            assert shop.stored() == after, f"seed {seed}"
        async with opened(kind := Kind("k", initial=int)):
            assert await put_over(kind, before, cls, build(after)) == [after, after], f"seed {seed}"


async def k11_an_entry_with_another_id_or_after_a_delete_inherits_nothing():
    guests = [Guest(None), Guest(1), Guest(2)]
    async with opened(kind := Kind("k", initial=int)):
        for seed in range(60):
            random = Random(seed)
            steps = [*random.choices([None, *guests], k=random.randrange(3)), random.choice(guests)]
            is_same = None not in steps and Guest(2) not in steps
            rows = await put_over(kind, {"id": 1, "new": True}, Guest, *steps)
            assert ["new" in it for it in rows] == [is_same] * 2, f"seed {seed}"


class Document(BaseModel):
    id: int = Field(alias="_id")


@pytest.mark.parametrize(
    ("hint", "row", "value"),
    [
        (Document, {"_id": 1, "new": 1}, Document(_id=2)),
        (list[tuple[int, Guest]], [[0, {"id": 1, "new": 1, "home": {"new": 1}}]], [(0, Guest(2))]),
        (dict[str, Guest], {"a": {"id": "ann", "new": 1}, "b": {"id": "bob"}}, {"a": Guest("bob")}),
    ],
)
async def k11_another_id_counts_under_an_alias_within_an_item_and_after_a_move(hint, row, value):
    async with opened(kind := Kind("k", initial=int)):
        assert "new" not in str(await put_over(kind, row, hint, value))


async def k11_a_record_whose_id_is_changed_in_place_keeps_its_fields():
    async with stored(Guest, {"id": 1, "new": 1}) as shop:
        async with shop.carts.open("a") as turn:
            turn.state.id = 2
        assert (shop.stored()["id"], shop.stored()["new"]) == (2, 1)
