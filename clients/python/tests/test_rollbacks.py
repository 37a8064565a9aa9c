"""Rows with fields that this code does not know (K11), states that would change (K10), and `initial` (K4)."""

import copy
import json
import re
from collections import defaultdict
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import datetime, timedelta, timezone
from enum import StrEnum
from itertools import pairwise
from pathlib import Path
from typing import Any, Literal
from uuid import uuid4

import leasehold
import pytest
from carts import fails, opened
from pydantic import AliasChoices, BaseModel, Field, RootModel, SecretStr, field_validator, model_validator
from typing_extensions import TypedDict


@dataclass(frozen=True)
class Tag:
    name: str


@dataclass
class Line:
    sku: str
    count: int = 1
    id: int | None = None


@dataclass
class Card:
    number: str
    type: Literal["card"] = "card"


@dataclass
class Voucher:
    number: str
    type: Literal["voucher"] = "voucher"


@dataclass
class Order:
    n: int = 0
    lines: list[Line] = field(default_factory=list)
    saved: dict[int, Line] = field(default_factory=dict)
    payment: Card | Voucher | None = None
    tags: frozenset[Tag] = frozenset()


class LineModel(BaseModel):
    sku: str
    count: int = 1
    id: int | None = None


class OrderModel(BaseModel):
    n: int = 0
    lines: list[LineModel] = []
    saved: dict[int, LineModel] = {}
    payment: Card | Voucher | None = None
    tags: frozenset[Tag] = frozenset()


# The field `new` says which record it belongs to.
ROW = {
    "new": "order",
    "lines": [{"sku": "a", "new": "a"}, {"sku": "b", "id": 7, "new": "b"}, {"sku": "a", "new": "twin"}],
    "saved": {"1": {"sku": "c", "new": "c"}},
    "payment": {"number": "1", "type": "card", "new": "card"},
    "tags": [{"name": name, "new": name} for name in "zxy"],
}
CARRIED = {"order": "order", "lines": ["a", "b", "twin"], "saved": {"1": "c"}, "payment": "card"}
both = pytest.mark.parametrize("initial", [Order, OrderModel])


@asynccontextmanager
async def stored(initial, row=None, **options):
    async with opened() as shop:
        shop.carts = shop.shards.objects("order", initial=initial, **options)
        if row is not None:
            shop.put("a", json.dumps(row))
        yield shop


async def change(shop, block=lambda state: None):
    async with shop.carts.open("a") as turn:
        turn.state = block(turn.state) or turn.state
        turn.state.n += 1


def carried(row):
    assert all(tag["new"] == tag["name"] for tag in row["tags"])
    lines, saved = [it.get("new") for it in row["lines"]], {key: it.get("new") for key, it in row["saved"].items()}
    return {"order": row.get("new"), "lines": lines, "saved": saved, "payment": (row["payment"] or {}).get("new")}


def copied(record, **fields):
    return record.model_copy(update=fields) if isinstance(record, BaseModel) else replace(record, **fields)


def edit_and_reverse(order):
    order.lines[0].count = order.saved[1].count = 5
    order.lines.reverse()


def copy_and_append(order):
    order = copy.deepcopy(order)
    order.lines.append(copied(order.lines[0]))
    return order


def drop_twin(order):
    order.lines = copy.deepcopy(order.lines[1:])


@both
@pytest.mark.parametrize(
    ("block", "expected"),
    [
        (lambda order: None, {}),
        (copied, {}),
        (edit_and_reverse, {"lines": ["twin", "b", "a"]}),
        (copy_and_append, {"lines": ["a", "b", "twin", None]}),
        (lambda order: order.lines.insert(0, copied(order.lines[0])), {"lines": [None, "a", "b", "twin"]}),
        (lambda order: order.lines.__setitem__(1, copied(order.lines[1], count=2)), {}),
        (lambda order: order.saved.update({1: copied(order.saved[1], count=2)}), {}),
        (lambda order: order.saved.update({2: order.lines.pop()}), {"lines": ["a", "b"], "saved": {"1": "c", "2": "twin"}}),
        (lambda order: order.lines.__delitem__(0), {"lines": ["b", "twin"]}),
        (lambda order: setattr(order, "payment", None), {"payment": None}),
    ],
)
async def k11_unknown_fields_follow_their_records(initial, block, expected, caplog):
    async with stored(initial, ROW) as shop:
        await change(shop, block)
        await change(shop)
        assert (carried(shop.stored()), shop.stored()["n"], caplog.messages) == (CARRIED | expected, 2, [])


@both
@pytest.mark.parametrize(
    ("block", "path"),
    [
        (lambda it: it.lines.__setitem__(0, copied(it.lines[0], sku="d")), "lines[0]"),
        (lambda it: it.lines.append(copied(it.lines.pop(0))), "lines[0]"),
        (drop_twin, "lines[2]"),
        (lambda it: it.saved.update({2: copied(it.saved.pop(1))}), "saved.1"),
        (lambda it: setattr(it, "payment", Voucher("1")), "payment"),
    ],
)
async def k11_no_other_record_gets_them_and_their_loss_is_refused(initial, block, path):
    async with stored(initial, ROW) as shop:
        with fails("INVALID_STATE", f"state.{path}.new"):
            await change(shop, block)
        assert shop.stored() == ROW


def line(order, sku, **fields):
    return (LineModel if isinstance(order, BaseModel) else Line)(sku=sku, **fields)


def next_in_queue(order):
    del order.lines[0]
    order.lines.append(line(order, "d"))


@both
@pytest.mark.parametrize(
    ("block", "expected"),
    [
        (next_in_queue, {"lines": ["b", "twin", None]}),
        (lambda it: setattr(it, "lines", [line(it, "d"), *it.lines[:2]]), {"lines": [None, "a", "b"]}),
        (lambda it: it.lines.__setitem__(1, line(it, "b", id=8)), {"lines": ["a", None, "twin"]}),
        (lambda it: it.saved.clear() or next_in_queue(it), {"lines": ["b", "twin", None], "saved": {}}),
        (lambda it: it.saved.clear() or it.saved.update({2: line(it, "d")}), {"saved": {"2": None}}),
        (lambda it: it.saved.update({1: it.lines.pop()}), {"lines": ["a", "b"], "saved": {"1": "twin"}}),
    ],
)
async def k11_removing_one_record_and_adding_another_is_no_loss(initial, block, expected):
    async with stored(initial, ROW) as shop:
        await change(shop, block)
        assert carried(shop.stored()) == CARRIED | expected


@both
async def k11_a_changed_copy_in_another_place_is_a_loss_and_a_deleted_key_is_not_blamed(initial):
    async with stored(initial, ROW) as shop:
        with fails("INVALID_STATE", "(state.lines[0].new)"):
            await change(shop, lambda it: it.saved.clear() or it.lines.__setitem__(0, line(it, "d")))
        with fails("INVALID_STATE", "(state.saved.1.new)"):
            await change(shop, lambda it: it.lines.append(copied(it.saved.pop(1), count=2)))


@both
async def k11_a_fresh_state_keeps_the_unknown_fields_of_the_root(initial):
    async with stored(initial, ROW) as shop:
        await change(shop, lambda _: initial())
        assert carried(shop.stored()) == {"order": "order", "lines": [], "saved": {}, "payment": None}


@both
async def k11_a_copy_that_has_come_to_equal_another_record_does_not_get_its_fields(initial):
    def block(order):
        order.lines = [copied(it, count=it.count + 1) for it in order.lines]
        saved = {key: copied(it, count=it.count + 1) for key, it in order.saved.items()}
        order.saved = saved | {3: copied(order.saved[4]), 4: copied(order.saved[3])}

    one, two = ({"sku": "a", "count": it, "new": it} for it in (1, 2))
    saved = {"1": one, "2": two, "3": {"sku": "b", "new": 3}, "4": {"sku": "c", "new": 4}}
    async with stored(initial, {"lines": [one, two], "saved": saved}) as shop:
        with fails("INVALID_STATE", "(state.lines[1].new, state.saved.4.new)"):
            await change(shop, block)


@both
async def k11_an_unchanged_turn_writes_nothing_and_a_delete_takes_everything(initial):
    async with stored(initial, ROW) as shop:
        await shop.assign()
        assert not shop.sent("commit")
        async with shop.carts.open("a") as turn:
            turn.delete()
        await change(shop)
        assert "new" not in shop.stored()


async def k11_a_union_reads_the_member_that_knows_most_and_never_a_stranger():
    @dataclass
    class Short:
        sku: str = ""

    @dataclass
    class Either:
        it: Short | Line | None = None

    async with stored(Either, {"it": {"sku": "a", "count": 2, "new": 1}}) as shop:
        assert (await shop.carts.read("a")).it == Line("a", 2)
    async with stored(Either, {"it": {"iban": "x"}}) as shop:
        with fails("INVALID_STATE", "state.it"):
            await shop.carts.read("a")


class Place(TypedDict):
    city: str


async def k11_aliases_root_models_typed_dicts_and_sorted_lists_keep_them_too():
    class Shapes(BaseModel):
        n: int = 0
        place: Place = Field({"city": ""}, alias="Place")
        lines: RootModel[list[LineModel]] | None = None
        ranked: list[LineModel] = []

        @field_validator("ranked")
        @classmethod
        def sort(cls, lines):
            return sorted(lines, key=lambda it: it.sku)

    lines = [{"sku": name, "new": name} for name in "ba"]
    async with stored(Shapes, {"Place": {"city": "x", "new": 1}, "lines": lines, "ranked": lines}) as shop:
        await change(shop, lambda it: it.place.update(city="y") or it.lines.root.reverse())
        row = shop.stored()
        assert row["Place"] == {"city": "y", "new": 1}
        assert [(it["sku"], it["new"]) for it in row["lines"] + row["ranked"]] == [("a", "a"), ("b", "b")] * 2


def rename(row):
    row.pop("gone", None)
    if "old" in row:
        row["n"] = row.pop("old")
    return row


@dataclass
class Plain:
    n: int = 0


class Aliased(BaseModel):
    n: int = Field(0, validation_alias=AliasChoices("n", "old"))
    gone: int = Field(1, exclude=True)


class Hooked(BaseModel):
    n: int = 0
    _rename = model_validator(mode="before")(rename)


class Wrapped(BaseModel):
    n: int = 0

    @model_validator(mode="wrap")
    @classmethod
    def upgrade(cls, row, handler, info):
        return handler(rename(row))


class Reading(BaseModel):
    n: int = 0

    @model_validator(mode="before")
    @classmethod
    def upgrade(cls, row):
        return row | {"n": row["old"]} if "old" in row else row


class Ignoring(BaseModel, extra="ignore"):
    n: int = 0


class Allowing(BaseModel, extra="allow"):
    n: int = 0


@pytest.mark.parametrize(
    ("initial", "options", "expected"),
    [
        (Plain, {"migrate": rename}, {"n": 6, "new": 1}),
        (Plain, {"codec": leasehold.Codec(vars, lambda row: Plain(rename(row)["n"]))}, {"n": 6}),
        (Aliased, {}, {"n": 6, "new": 1}),
        (Hooked, {}, {"n": 6, "new": 1}),
        (Wrapped, {}, {"n": 6, "new": 1}),
        (Reading, {}, {"n": 6, "gone": 1, "new": 1}),
        (Ignoring, {}, {"n": 1}),
        (Allowing, {}, {"n": 1, "old": 5, "gone": 1, "new": 1}),
    ],
)
async def k11_a_migration_a_codec_or_a_setting_for_extra_fields_decides_for_itself(initial, options, expected, caplog):
    async with stored(initial, {"old": 5, "gone": 1, "new": 1}, **options) as shop:
        await change(shop)
        assert (shop.stored(), caplog.messages) == (expected, [])


async def k11_a_migration_serves_plain_json_too_and_must_return_the_row():
    async with stored(dict, {"old": 5}, migrate=rename) as shop:
        assert (await shop.add(), shop.stored()) == (6, {"n": 6})
    async with stored(dict, {"old": 5}, migrate=dict.clear) as shop:
        with fails("INVALID_STATE", "migrate returned None"):
            await shop.add()


async def k11_the_manuals_rename_loses_no_write_while_two_releases_take_turns():
    page, scope = (Path(__file__).parents[3] / "docs/objects/types.md").read_text(), {}
    exec(re.search(r"def rename\([^`]+", page)[0], scope)
    releases = re.findall(r"\| `(name|title)` \| `(.+)` \|", page)
    row = {"name": ""}
    for pair in pairwise(releases):
        for name, migrate in pair * 2:
            cart = make_dataclass("Cart", [(name, str, "")])
            async with stored(cart, row, migrate=eval(migrate, scope)) as shop:
                async with shop.carts.open("a") as turn:
                    setattr(turn.state, name, getattr(turn.state, name) + "x")
                row = shop.stored()
    assert row == {"title": "x" * 8}


class Deposit(BaseModel):
    amount: int


class Withdrawal(BaseModel):
    amount: int


class Fee(Deposit):
    reason: str


class Colour(StrEnum):
    RED = "red"


class Account(BaseModel):
    password_hash: str = Field("", exclude=True)
    deposits: list[Deposit] = []
    log: list[Deposit | Withdrawal] = [Deposit(amount=5)]
    colour: str | Colour = ""
    anything: Any = None


@dataclass
class Bank:
    account: Account = field(default_factory=Account)
    name: str = ""
    counts: dict[str, int] = field(default_factory=lambda: defaultdict(int))

    def __post_init__(self):
        self.name = self.name.strip()


@pytest.mark.parametrize(
    ("state", "text"),
    [
        (Account(log=[Withdrawal(amount=6)]), "state.log[0] cannot be encoded: this Withdrawal would be read back as"),
        (Account(log=[Withdrawal(amount=5)]), "state.log[0]"),  # It encodes as the state before it.
        (Account(deposits=[Fee(amount=1, reason="")]), "state.deposits[0]"),
        (Account(anything={"a": Deposit(amount=1)}), "state.anything['a']"),
        (Account(anything=defaultdict(list, a=[(1, 2)])), "this tuple would be read back as list"),
        (Bank(Account(log=[Withdrawal(amount=5)]), counts={}), "state.account.log[0]"),
    ],
)
async def k10_a_state_that_would_be_read_back_as_another_type_is_refused(state, text):
    async with opened(type(state)) as shop:
        with fails("INVALID_STATE", text):
            await shop.assign(state=state)
        assert not shop.sent("commit")


async def k10_a_value_that_decoding_would_change_is_refused_also_in_the_initial_state():
    class Login(BaseModel):
        password: SecretStr = SecretStr("x")

    async with opened(Login) as shop:
        with fails("INVALID_STATE", "state.password"):
            await shop.assign()


async def k10_what_an_annotation_or_a_setting_converts_is_stored():
    class Paint(BaseModel, use_enum_values=True):
        colour: Colour = Colour.RED
        litres: float = 0
        dry: datetime | None = None

    async with opened(Paint) as shop:
        summer = datetime(2030, 10, 27, 2, 30, tzinfo=timezone(timedelta(hours=2), "CEST"))
        await shop.assign(state=Paint.model_construct(litres=2, dry=summer))
        assert shop.stored() == {"colour": "red", "litres": 2, "dry": "2030-10-27T02:30:00+02:00"}


async def k10_an_excluded_field_gets_one_warning(caplog):
    async with opened(Account) as shop:
        for colour in "ab":
            await shop.assign(state=Account(password_hash="secret", colour=colour))
        assert await shop.carts.read("a") == Account(colour="b")
        assert caplog.messages == ["cart 'a': Account.password_hash is excluded, so its value is not stored"]


async def a2_an_unchanged_new_object_is_stored_only_if_its_initial_varies():
    for initial, commits in ((dict, 0), (Order, 0), (lambda: str(uuid4()), 1)):
        async with opened(initial) as shop:
            for _ in range(5):
                await shop.assign()
            assert len(shop.sent("commit")) == commits


async def k4_with_store_initial_the_first_turn_stores_the_object(caplog):
    async with stored(str, store_initial=True) as shop:
        await shop.carts.read("a")
        assert shop.row() is None
        for _ in range(5):
            async with shop.carts.open("a") as turn:
                pass
            assert turn.state == shop.stored()
        assert (len(shop.sent("commit")), caplog.messages) == (1, [])
