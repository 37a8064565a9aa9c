"""M14: states, arguments, results, messages and entries follow one set of rules."""

from collections import Counter, defaultdict, namedtuple
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import date
from enum import Enum, IntEnum, StrEnum
from typing import Any, TypedDict

import pytest
from leasehold import Kind, NotRun, ObjectError
from pydantic import BaseModel, Field, PositiveInt, SecretStr, field_serializer, field_validator
from rooms import note, opened, raises, rooms, run

Colour, Level, Size = StrEnum("Colour", "red"), IntEnum("Level", "low"), Enum("Size", {"small": "s"})


class Deposit(BaseModel):
    amount: PositiveInt


class Withdrawal(BaseModel):
    amount: int


class Model(BaseModel):
    step: Deposit | Withdrawal | None = None
    token: SecretStr | None = None
    user_id: int = Field(0, serialization_alias="userId")
    size: Size | None = None
    mail: str = Field("", alias="Mail")
    doubled: int = 0
    _lower = field_validator("mail")(lambda it: it.lower())
    _double = field_validator("doubled")(lambda it: 2 * it)


@dataclass
class Sum:
    own: int = 0
    parts: list["Sum"] = field(default_factory=list)
    total: int = 0

    def __post_init__(self):
        self.total = self.own + sum(it.total for it in self.parts)


@dataclass
class Item:
    count: PositiveInt


class Counted(TypedDict):
    count: PositiveInt


class Fee(Deposit):
    reason: str = ""


class Refund(Deposit):
    pass


@dataclass
class Gift(Item):
    wrapped: bool = True


class Report(BaseModel):
    share: float = 0
    details: dict[str, Any] = {}
    tags: Sequence[str] = []
    deposit: Deposit | None = None
    steps: list[Deposit | Refund] = []
    day: str | date = Field("", union_mode="left_to_right")
    model: Model | None = None
    _round = field_serializer("share")(lambda self, it: round(it, 2))


DAY = date(2030, 1, 2)
BY_DESIGN = [
    (Report, Report(share=1 / 3)),
    (Report | str, Report(share=1 / 3)),
    (Report, Report(details={"at": DAY, "n": {1: Item(2)}})),
    (Report, Report(details={"all": (SecretStr("abc"),)})),
    (Report, Report(tags=("a", "b"))),
    (Report, Report(deposit=Fee(amount=1))),
    (Report, Report(steps=[Refund(amount=1)])),
    (Report, Report(day=DAY)),
    (Report, Report(model=Model(user_id=7))),
    (Deposit, Fee(amount=1)),
    (list[Item], [Gift(1)]),
    (Model, Model(doubled=1)),
]


def changed(record, **fields):
    vars(record).update(fields)
    return record


async def carried(way, hint, value):
    """What arrives if `value` is written twice. If that is refused, nothing may be committed."""
    state = make_dataclass("State", [("it", hint | None if way == "state" else None, None)])
    kind, got, failures = Kind("k", initial=state), [], []

    @kind.method
    def take(_, it: hint) -> None:
        got.append(it)

    @kind.method
    def give(_) -> hint:
        return value

    @kind.task
    async def work(_, it: hint) -> None:
        got.append(it)

    @kind.task(tries=1, then=take, on_failure=kind.method(name="failed")(lambda _, it: failures.append(it["message"])))
    async def make(_) -> hint:
        return value

    async def write(key):
        if way == "argument":
            await take.call(key, value)
        elif way == "result":
            got.append(await give.call(key, idempotency_key="1"))
        else:
            async with kind.open(key) as turn:
                if way == "state":
                    turn.state.it = value
                elif way == "entry":
                    turn.log("l", hint).append(value)
                elif way == "task":
                    work.start(turn, value)
                elif way == "then":
                    make.start(turn)
                else:
                    turn.send(take, key, value)
            await shop.test.deliver()
            if failures:
                raise ObjectError("INVALID_STATE", failures[0])
            got.append((await kind.read(key)).it or await kind.at(key).log("l", hint).get(1))

    async with opened(kind) as shop:
        try:
            await write("a")
        except ObjectError:
            assert not (got if way == "then" else shop.sent("commit"))
            raise
        await write("b")
    return got[0]


VALUES = ["argument", "result", "message", "entry", "task", "then"]
every_way = pytest.mark.parametrize("way", ["state", *VALUES])


@every_way
@pytest.mark.parametrize(
    ("value", "text"),
    [
        (Model(step=Withdrawal(amount=30)), "read back as Deposit"),
        (Model(token="abc"), "token"),
        (Model(user_id=7), "user_id"),
        (changed(Deposit(amount=1), amount=0), "greater than 0"),
    ],
)
async def m14_a_value_that_would_change_or_be_unreadable_is_refused(way, value, text):
    with pytest.raises(ObjectError, match=text):
        await carried(way, type(value), value)


@every_way
@pytest.mark.parametrize(
    ("hint", "value", "read"),
    [
        (dict[str, int], Counter("aa"), {"a": 2}),
        (dict[str, Item], defaultdict(None, a=Item(1)), {"a": Item(1)}),
        (tuple[str, int], namedtuple("Pair", "x y")(Colour.red, Level.low), ("red", 1)),
        (Sum, Sum(1, [changed(Sum(), own=2)]), Sum(1, [Sum(2)])),
        (Model, changed(Model(), size="s", mail="A"), Model(size=Size.small, Mail="a")),
    ],
)
async def k10_an_equal_value_and_a_field_that_its_class_derives_are_no_loss(way, hint, value, read, caplog):
    assert (await carried(way, hint, value), caplog.messages) == (read, [])


@every_way
@pytest.mark.parametrize(("hint", "value"), [(list[Item], [Item(-1)]), (Counted, {"count": -1})])
async def m14_a_constraint_outside_a_model_is_enforced(way, hint, value):
    with pytest.raises(ObjectError, match="greater than 0"):
        await carried(way, hint, value)


@every_way
@pytest.mark.parametrize(("hint", "value"), BY_DESIGN)
async def m14_what_a_type_would_change_by_design_is_refused(way, hint, value):
    with pytest.raises(ObjectError, match="would be read back|expected Item, not Gift"):
        await carried(way, hint, value)


async def m14_a_subclass_that_a_union_names_arrives_whole_or_is_refused():
    assert await carried("result", Item | Gift, Gift(1)) == Gift(1)
    with raises(NotRun, "INVALID_STATE", "another member"):
        await carried("result", Deposit | Refund, Refund(amount=1))


async def m14_the_result_of_a_message_or_a_timer_is_not_checked(caplog):
    kind = Kind("k", initial=int)

    @kind.method
    def count(turn) -> int:
        turn.state += 1
        return object()

    async with opened(kind) as shop:
        await run(lambda it: it.send(count, "b") or it.send(count, "b") or it.send(count, "b", at=it.now()))
        await shop.test.deliver()
        assert (await kind.read("b"), caplog.messages) == (3, [])


async def m14_a_turn_reads_all_items_of_an_iterable_in_an_entry():
    class Prompt(BaseModel):
        parts: Iterable[str]

    async with opened(), rooms.open("a") as turn:
        turn.log("l", Prompt).append(Prompt(parts=["a", "b"]))
        assert list((await turn.log("l", Prompt).get(1)).parts) == ["a", "b"]


async def m14_a_sender_checks_the_constraint_that_its_receiver_will():
    with raises(NotRun, "INVALID_ARGUMENT", "greater than 0"):
        await carried("message", PositiveInt, 0)


async def m14_a_constraint_refuses_new_calls_and_what_is_stored_is_still_read_and_delivered():
    kind, older = Kind("k", initial=lambda: Item(-1)), Kind("k", initial=int)
    unchecked, got = older.method(name="take")(lambda _, count: None), []

    @kind.method
    def take(_, count: int = Field(gt=0), more: int = Field(5)) -> None:
        got.append((count, more))

    async with opened(kind) as shop:
        for call in (take.call("a", -1), take.call("a"), kind.at("a").call("take", -1)):
            with raises(NotRun, "INVALID_ARGUMENT", "count"):
                await call
        await run(lambda it: it.send(unchecked, "a", -1))
        await shop.test.deliver()
        assert got == [(-1, 5)]


@pytest.mark.parametrize(
    ("edit", "gifts"),
    [
        (lambda items, a, b: items.put("a", changed(a, count=2)), {"a": True, "b": None}),
        (lambda items, a, b: [items.put("a", replace(a, count=it)) for it in (2, 3)], {"a": True, "b": None}),
        (lambda items, a, b: (items.put("a", b), items.put("b", a)), {"a": None, "b": True}),
        (lambda items, a, b: (items.delete("a"), items.put("a", Item(1))), {"a": None, "b": None}),
    ],
)
async def k11_the_unknown_fields_of_an_entry_follow_it(edit, gifts):
    async with opened():
        await run(lambda it: it.map("m").put("a", {"count": 1, "gift": True}) or it.map("m").put("b", {"count": 1}))
        async with rooms.open("a") as turn:
            edit(turn.map("m", Item), *dict(await turn.map("m", Item).page()).values())
        assert {key: it.get("gift") for key, it in await rooms.at("a").map("m").page()} == gifts


async def k11_an_entry_that_would_lose_a_field_is_refused():
    async def replace_item(kind):
        async with kind.open("a") as turn:
            turn.log("l").append([{"count": 1, "gift": True}])
            await turn.log("l", list[Item]).get(1)
            turn.log("l", list[Item]).put(1, [Item(2)])

    async with opened(kind := Kind("k", initial=int)):
        with raises(ObjectError, "INVALID_STATE", "[0].gift"):
            await replace_item(kind)


async def m14_migrate_serves_every_reader_of_a_log_and_a_put_stores_its_outcome():
    def migrate(row):
        return {"count" if name == "n" else name: value for name, value in row.items()}

    async with opened():
        await run(lambda it: it.log("l").append({"n": 1, "gift": True}))
        migrated = rooms.at("a").log("l", Item, migrate=migrate)
        follower = migrated.follow()
        assert await migrated.get(1) == (await anext(follower))[1] == Item(1)
        await follower.aclose()
        async with rooms.open("a") as turn:
            log = turn.log("l", Item, migrate=migrate)
            log.put(1, await log.get(1))
        assert await rooms.at("a").log("l").get(1) == {"count": 1, "gift": True}


@pytest.mark.parametrize(
    "write",
    [
        lambda it: it.log("l").append(1),
        lambda it: it.map("m").put("k", 1),
        lambda it: setattr(it, "state", it.state),
        lambda it: setattr(it, "alarm", it.now()),
        lambda it: it.send(note, "b", "late", at=it.now()),
    ],
)
async def what_a_delete_would_throw_away_is_refused_at_once(write):
    async with opened() as shop:
        async with rooms.open("a") as turn:
            turn.delete()
            with raises(ObjectError, "INVALID_STATE", "after delete()"):
                write(turn)
            turn.alarm = None
            turn.send(note, "a", "anew")
        await shop.test.deliver()
        assert await rooms.read("a") == ["anew"]


async def m1_a_bad_name_or_range_of_a_remote_request_is_not_run():
    async with opened():
        at = rooms.at("a")
        for ask in (
            lambda: at.call(""),
            lambda: at.log(""),
            lambda: at.map("m").get(""),
            lambda: at.log("l").page(limit=0),
        ):
            with raises(NotRun, "INVALID_FIELD"):
                await ask()
