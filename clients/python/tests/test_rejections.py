"""The data of a `Rejected`, and errors that say that something is too large."""

import asyncio
import json
import pickle
from dataclasses import dataclass

import pytest
from leasehold import InvalidOption, Kind, MethodError, NotRun, ObjectError, Rejected, Task, TaskFailure, Turn
from leasehold.testkit import TestShards
from rooms import note, notes, opened, raises, rooms, run

MIB = 2**20


@dataclass
class Shortfall:
    missing: int
    receipt: bytes = b""


@dataclass
class LargeShortfall(Shortfall):
    note: str = ""


tills = Kind("till", initial=list)
# What `take` and `fail` refuse with, and whether each error of `emit` was too large.
given, emit_errors = [], []


@tills.method(refusal=Shortfall)
def take(till: Turn[list]) -> None:
    till.state.append("lost")
    raise Rejected("too little", code="SHORT", data=given.pop())


@tills.method
def gave_up(till: Turn[list], failure: TaskFailure) -> None:
    till.state = [failure.code, failure.message]


@tills.task(on_failure=gave_up, output=str)
async def fail(task: Task) -> None:
    try:
        await task.emit("x" * MIB)
    except ObjectError as error:
        emit_errors.append(error.too_large)
    raise Rejected("no", code="NO", data=object())


def refusing(data):
    def refuse(room):
        room.state.append("lost")
        raise Rejected("no", code="NO", data=data)

    return refuse


async def refusal_with(data, **options):
    given.append(data)
    with raises(Rejected, "SHORT", "too little") as raised:
        await take.call("a", **options)
    return raised.value


@pytest.mark.parametrize("data", [{"left": 3, "photo": b"\xff"}, {"$leasehold:bytes": "AA=="}, 0, False, "", [], None])
async def m16_a_refusal_carries_json_and_bytes_to_its_caller(data):
    async with opened():
        with raises(Rejected, "NO", "no") as raised:
            await run(refusing(data))
        assert (raised.value.data, type(raised.value.data), await notes()) == (data, type(data), [])


async def m16_a_declared_refusal_is_decoded_also_from_a_stored_outcome():
    async with opened(tills):
        first = await refusal_with(Shortfall(2, b"r"), idempotency_key="1")
        with raises(Rejected, "SHORT") as repeated:
            await take.call("a", idempotency_key="1")
        with raises(Rejected, "SHORT") as untyped:
            await tills.at("a").call("take", idempotency_key="1")

    assert first.data == repeated.value.data == Shortfall(2, b"r")
    assert untyped.value.data == {"missing": 2, "receipt": b"r"}
    assert take.refusal_of(first) == take.refusal_of(untyped.value) == Shortfall(2, b"r")


async def m16_an_outcome_keeps_code_and_message_where_older_callers_read_them():
    async with opened(tills) as shop:
        await refusal_with(Shortfall(2), idempotency_key="1")
        await refusal_with(None, idempotency_key="2")
        outcomes = [json.loads(commit["runs"][0]["outcome"]) for commit in shop.sent("commit")]

    released = {"code": "SHORT", "message": "too little"}
    data = {"missing": 2, "receipt": {"$leasehold:bytes": ""}}
    assert outcomes == [{"rejected": released | {"data": data}}, {"rejected": released}]


async def m16_a_caller_whose_type_does_not_fit_gets_the_refusal_with_plain_json():
    other_release = Kind("till", initial=list)
    take_there = other_release.method(name="take", refusal=list[str])(lambda till: None)
    async with opened(tills):
        other_release._runtime = tills._runtime
        given.append(Shortfall(2))
        with raises(Rejected, "SHORT", "too little") as raised:
            await take_there.call("a")

    assert raised.value.data == {"missing": 2, "receipt": b""}
    assert take_there.refusal_of(raised.value) is None


def m16_refusal_of_gives_only_data_of_the_declared_type():
    assert take.refusal_of(Rejected("no", data=Shortfall(1))) == Shortfall(1)
    for other in (KeyError("x"), Rejected("no"), Rejected("no", data="text"), Rejected("no", data=object())):
        assert take.refusal_of(other) is None


@pytest.mark.parametrize(
    ("data", "text", "is_too_large"),
    [
        ({"missing": 1}, "refusal of till.take cannot be encoded: expected Shortfall", False),
        (Shortfall("1"), "refusal.missing of till.take", False),
        (LargeShortfall(1, note="cut off"), "expected Shortfall, not LargeShortfall", False),
        (Shortfall(1, bytes(400 * 1024)), "the limit is 524288", True),
    ],
)
async def m16_data_that_cannot_be_sent_fails_the_turn_and_is_not_remembered(data, text, is_too_large):
    async with opened(tills) as shop:
        given.append(data)
        with raises(NotRun, "INVALID_STATE", text) as raised:
            await take.call("a", idempotency_key="1")
        assert (raised.value.too_large, shop.sent("commit")) == (is_too_large, [])


async def m16_undeclared_data_must_be_json_of_512_kib_at_most():
    async with opened():
        with raises(Rejected, "NO"):
            await run(refusing("x" * (MIB // 2 - 2)))
        for data in ("x" * (MIB // 2 - 1), Shortfall(1), {1: 2}):
            with raises(NotRun, "INVALID_STATE", "refusal"):
                await run(refusing(data))


def m16_a_refusal_type_without_a_json_form_is_refused_at_the_start():
    kind = Kind("bad", initial=int)
    kind.method(name="m", refusal=asyncio.Lock)(lambda turn: None)
    with pytest.raises(InvalidOption, match="bad.m: the type of refusal"):
        TestShards(kinds=[kind])


async def m16_the_data_of_a_message_or_a_task_is_neither_checked_nor_stored():
    async with opened(tills) as shop:
        given.append(object())
        await run(lambda room: room.send(take, "a"))
        await shop.test.deliver()
        assert given == [] and "data" not in shop.sent("commit")[-1]["runs"][0]["outcome"]

        async with tills.open("a") as till:
            fail.start(till)
        await shop.test.deliver()
        assert await tills.read("a") == ["NO", "no"]


async def m16_the_response_has_the_data_beside_the_code_also_after_pickling():
    async with opened(tills):
        called = await refusal_with(Shortfall(2, b"r"))
        own = Shortfall(2, b"r")
        with raises(Rejected, "SHORT") as in_block:
            async with tills.open("a"):
                raise Rejected("too little", code="SHORT", data=own)

    assert in_block.value.data is own
    for error in (called, in_block.value, pickle.loads(pickle.dumps(called))):
        body = json.loads(error.body)
        assert (error.status, error.data, body["code"]) == (422, own, "SHORT")
        assert body["data"] == {"missing": 2, "receipt": {"$leasehold:bytes": "cg=="}}

    assert "data" not in json.loads(Rejected("no").body)


class SetsLate(Rejected):
    def __init__(self, data):
        super().__init__("no", code="NO")
        self.data = data


class SetsEarly(Rejected):
    def __init__(self, data):
        self.data = data
        super().__init__("no", code="NO")


class HasProperty(Rejected):
    def __init__(self, data):
        self._data = self._received = self._plain_data = data
        super().__init__("no", code="NO")

    @property
    def data(self):
        return self._data


@dataclass
class HasFields(Rejected):
    data: object
    too_large: bool
    reason: str

    def __post_init__(self):
        super().__init__(self.reason, code="NO")


@pytest.mark.parametrize("own", [Shortfall(97), {"score": 97}, object()], ids=["declared", "json", "no json"])
@pytest.mark.parametrize("make", [SetsLate, SetsEarly, HasProperty, lambda own: HasFields(own, False, "no")])
async def m16_a_subclass_keeps_its_own_field_data_from_callers(make, own, caplog):
    error = make(own)

    def refuse(room):
        raise error

    async with opened():
        with raises(Rejected, "NO", "no") as raised:
            await run(refuse)

    assert (error.data, raised.value.data, take.refusal_of(error)) == (own, None, None)
    assert "data" not in json.loads(error.body) and "lacks its data" not in caplog.text


@dataclass
class SkipsConstructor(Rejected):
    data: dict


@dataclass
class HasOwnTexts(Rejected):
    code: int
    message: str


@pytest.mark.parametrize(
    ("error", "code", "message"),
    [(SkipsConstructor({"score": 97}), "REJECTED", "SkipsConstructor"), (HasOwnTexts(7, "no"), "7", "no")],
)
async def m16_a_subclass_that_skips_the_constructor_is_a_refusal_too(error, code, message):
    def refuse(room):
        raise error

    async with opened():
        with raises(Rejected, code, message) as raised:
            await run(refuse)

    assert (error.status, raised.value.data) == (422, None)
    assert b"97" not in error.body


def m16_only_the_argument_of_the_constructor_is_sent():
    class Typed(Rejected):
        @property
        def data(self) -> Shortfall:
            return super().data

    assigned = Rejected("no", data="public")
    assigned.data = "private"
    assert (assigned.data, json.loads(assigned.body)["data"]) == ("private", "public")
    assert Typed("no", data=Shortfall(1)).data == Shortfall(1)


def m16_a_subclass_may_have_its_own_field_too_large():
    assert HasFields(None, "the parcel", "no").too_large == "the parcel"


def m16_a_response_whose_data_cannot_be_encoded_is_logged(caplog):
    body = json.loads(Rejected("no", code="NO", data=object()).body)
    assert (body["code"], "data" in body) == ("NO", False)
    assert "the refusal NO lacks its data" in caplog.text


@pytest.mark.parametrize(
    ("mistake", "error", "code", "is_too_large"),
    [
        (lambda room: room.state.append("x" * 4 * MIB), NotRun, "INVALID_STATE", True),
        (lambda room: "x" * MIB, NotRun, "INVALID_STATE", True),
        (lambda room: room.map("m").put("k", "x" * MIB), NotRun, "INVALID_STATE", True),
        (lambda room: [room.log("l").append(0) for _ in range(10_001)], NotRun, "INVALID_STATE", True),
        (lambda room: [room.log("l").append("x" * (MIB - 2)) for _ in range(5)], NotRun, "INVALID_STATE", True),
        (lambda room: [room.send(note, "b", 0) for _ in range(1001)], NotRun, "INVALID_STATE", True),
        (lambda room: room.send(note, "b", "x" * MIB), MethodError, "METHOD_ERROR", True),
        (lambda room: room.state.append(object()), NotRun, "INVALID_STATE", False),
        (lambda room: room.map("m").put("k" * 1025, 0), NotRun, "INVALID_FIELD", False),
        (lambda room: [room.log(f"l{n}").append(0) for n in range(101)], NotRun, "INVALID_STATE", False),
        (lambda room: {}["bug"], MethodError, "METHOD_ERROR", False),
    ],
)
async def m16_a_caller_can_tell_too_large_from_a_bug_under_the_released_code(mistake, error, code, is_too_large):
    async with opened():
        with raises(error, code) as raised:
            await run(mistake)
        assert raised.value.too_large is is_too_large
        assert raised.value.message.endswith(" [TOO_LARGE]") is is_too_large


async def m16_arguments_an_open_block_and_an_emitted_item_can_be_too_large():
    async with opened(tills) as shop:
        for arguments in (["x" * MIB], ["x" * (MIB // 2)] * 2):
            with raises(NotRun, "INVALID_ARGUMENT") as raised:
                await rooms.at("a").call("note", *arguments)
            assert raised.value.too_large

        with raises(ObjectError, "INVALID_STATE") as raised:
            async with rooms.open("a") as room:
                room.result = "x" * MIB
        assert raised.value.too_large

        emit_errors.clear()
        async with tills.open("a") as till:
            fail.start(till)
        await shop.test.deliver()
        assert emit_errors == [True]


async def m16_cutting_a_long_message_keeps_the_mark():
    def wrap(room):
        try:
            room.log("l").append("x" * MIB)
        except ObjectError as error:
            raise ValueError(f"{'long ' * 1000}: {error}") from error

    async with opened():
        with raises(MethodError, "METHOD_ERROR") as raised:
            await run(wrap)
        assert (raised.value.too_large, len(raised.value.message)) == (True, 2000)
