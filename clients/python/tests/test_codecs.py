"""The service's own types, and bad input."""

import asyncio
import math
import sys
from collections import Counter
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Literal
from uuid import UUID, uuid4

import leasehold
import pytest
from carts import fails, opened
from leasehold._objects.values.codec import codec_for
from pydantic import BaseModel, Field, SecretStr

MIB = 1024 * 1024
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
CYCLE = []
CYCLE.append(CYCLE)


class Size(Enum):
    SMALL = "s"


class Buyer(BaseModel, strict=True):
    full_name: str = Field("", alias="fullName")
    since: datetime | None = None
    score: float | None = None
    password: SecretStr | None = None


@dataclass(frozen=True)
class Item:
    size: Size
    price: Decimal
    parts: tuple["Item", ...] = ()


@dataclass
class Cart:
    items: dict[int, list[Item]] = field(default_factory=dict)
    tags: set[str] = field(default_factory=set)
    place: tuple[float, int] = (0, 0)
    buyer: Buyer | None = None
    due: datetime | str = ""
    stage: Literal["open", "paid"] = "open"
    id: UUID = field(default_factory=uuid4, init=False)


BUYER = Buyer(fullName="Al", since=NOON)
ITEM = Item(Size.SMALL, Decimal("1.10"), (Item(Size.SMALL, Decimal(2)),))
CART = Cart({7: [ITEM]}, {"b", "a"}, (1.5, 2), BUYER, NOON, "paid")


@pytest.mark.parametrize("state", [CART, BUYER, b"\0\xff", "\0 \ud800 \\\udc00 \u2028 😀", 2**70], ids=type)
async def k10_the_type_of_initial_comes_back_from_the_row(state):
    async with opened(type(state)) as shop:
        await shop.assign(state=state)
        await shop.move_and_return()
        assert await shop.carts.read("a") == state


async def k10_a_row_with_fewer_fields_and_other_number_forms_loads_and_is_unchanged():
    async with opened(Cart) as shop:
        shop.put("a", '{"place": [1, 1e3]}')
        async with shop.carts.open("a") as cart:
            assert repr(cart.state.place) == "(1.0, 1000)"
        assert not shop.sent("commit")


def count_calls(count: int) -> int:
    """How many Python functions run for a state with `count` plain values in its fields, in a list and in a dict."""
    names = [f"field_{number}" for number in range(count)]
    wide = make_dataclass("Wide", [("numbers", list[int | None]), ("flags", dict[str, bool]), *((it, str) for it in names)])
    state = wide([None, *range(count)], dict.fromkeys(names, True), *names)
    codec = codec_for(wide)

    events: list[str] = []
    sys.setprofile(lambda _frame, event, _argument: events.append(event))
    try:
        read = codec.decode(codec.encode(state))
    finally:
        sys.setprofile(None)

    assert read == state
    return events.count("call")


def k10_plain_values_cost_the_codec_no_function_call():
    assert count_calls(100) == count_calls(1)


async def k10_a_codec_may_write_bytes_and_empty_bytes_are_a_state():
    async with opened(lambda: [9], leasehold.Codec(encode=bytearray, decode=list), cache_objects=0) as shop:
        for state, packed in (([1, 2], "AQI="), ([], "")):
            await shop.assign(state=state)
            assert (shop.row()["bytes"], await shop.carts.read("a")) == (packed, state)


@pytest.mark.parametrize(
    ("row", "text"), [('{"tags":[1]}', "state.tags[0] cannot be decoded"), ('{"items":[]}', "state.items"), ("[]", "")]
)
async def k10_a_row_that_cannot_be_decoded_fails_its_own_key_until_it_is_repaired(row, text):
    async with opened(Cart) as shop:
        shop.put("a", row)
        for call in (shop.assign(state=CART), shop.carts.read("a"), anext(shop.carts.watch("a"))):
            with fails("INVALID_STATE", text):
                await call
        await shop.assign("b", state=CART)
        assert shop.row() == {"version": 1, "json": row}
        shop.put("a", '{"stage":"paid"}')
        assert (await shop.carts.read("a")).stage == "paid"


async def k10_a_state_that_its_codec_cannot_read_is_not_stored():
    async with opened(int, leasehold.Codec(encode=str, decode=int)) as shop:
        with fails("INVALID_STATE"):
            await shop.assign(state=1.5)
        assert shop.row() is None


@pytest.mark.parametrize(
    ("initial", "fields", "text"),
    [
        (dict, {"state": {"a": [math.nan]}}, "state['a'][0] cannot be encoded: JSON has no nan"),
        (dict, {"state": {1: 2}}, "keys of a dict must be strings"),
        (dict, {"state": [(1, 2)]}, "JSON has no tuple"),
        (dict, {"state": {1}}, "JSON has no set"),
        (dict, {"state": CYCLE}, "state cannot be encoded"),
        (dict, {"state": "é" * (2 * MIB)}, "state has 4194306 bytes"),
        (dict, {"result": "x" * MIB}, "result has 1048578 bytes"),
        (dict, {"result": CYCLE}, "result cannot be encoded"),
        (dict, {"alarm": NOON.replace(tzinfo=None)}, "alarm must be"),
        (dict, {"alarm": NOON.replace(year=1969)}, "alarm must be"),
        (dict, {"alarm": 5}, "alarm must be"),
        (Cart, {"state": Cart({7: [{}]})}, "state.items[7][0] cannot be encoded: expected Item, not dict"),
        (Cart, {"state": Cart(place=(0, 0.5))}, "state.place[1]"),
        (Cart, {"state": Cart(stage="lost")}, "state.stage"),
        (Cart, {"state": Cart(due="2030-01-01")}, "another member"),
        (Buyer, {"state": Buyer(score=math.nan)}, "score"),
        (Buyer, {"state": Buyer(password=SecretStr("x"))}, "state.password"),
        (Buyer, {"state": Buyer.model_construct(score="high")}, "score"),
    ],
)
async def k10_what_cannot_be_stored_is_named_and_fails_only_its_turn(initial, fields, text):
    async with opened(initial) as shop:
        with fails("INVALID_STATE", text):
            await shop.assign(once="1", **fields)
        assert not shop.sent("commit")
        await shop.assign()


@pytest.mark.parametrize("key", ["", "a\0", "\ud800", "é" * 513, 7, []], ids=range(6))
async def a_bad_key_is_named_and_never_sent(key):
    async with opened() as shop:
        for call in (shop.add(key), shop.carts.read(key), anext(shop.carts.watch(key))):
            with fails("INVALID_FIELD", "key must be"):
                await call
        with fails("INVALID_FIELD", "idempotency_key must be"):
            await shop.add(once=key)
        assert not shop.lines
        assert await shop.add("é" * 512, once="é" * 128) == 1


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"kind": "cart"}, "declared already"),
        ({"kind": "a b"}, "kind must be"),
        ({"initial": {}}, "initial must be"),
        ({"initial": Item}, "without arguments"),
        ({"initial": Counter}, "needs a codec"),
        ({"initial": make_dataclass("Wave", [("phase", complex, 0j)])}, "Wave.phase"),
        ({"codec": (str, int)}, "codec must be"),
        ({"migrate": {}}, "migrate must be"),
        ({"strict": 1}, "strict must be"),
        ({"store_initial": "no"}, "store_initial must be"),
        ({"on_alarm": 1}, "on_alarm must be"),
        ({"max_alarms": 0}, "max_alarms must be"),
    ],
)
def a_wrong_declaration_fails_at_once(given, message):
    shards = leasehold.join("manager.invalid:1", name="a", store="sqlite:unused")
    shards.objects("cart", initial=dict)
    with pytest.raises(leasehold.InvalidOption, match=message):
        shards.objects(**{"kind": "other", "initial": dict} | given)


def objects_need_a_store_whose_password_is_never_quoted():
    with pytest.raises(leasehold.InvalidOption, match="need the option store"):
        leasehold.join("manager.invalid:1", name="a").objects("cart", initial=dict)
    with pytest.raises(leasehold.InvalidOption, match="^store must be a string, not bytes$"):
        leasehold.join("manager.invalid:1", name="a", store=b"postgres://a:secret@db.invalid")


async def objects_refuse_another_event_loop():
    async with opened() as shop:
        await shop.add()
        for call in (shop.add(), shop.carts.read("a")):
            with pytest.raises(RuntimeError, match="event loop on which"):
                await asyncio.to_thread(asyncio.run, call)
