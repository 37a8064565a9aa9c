"""J9: bytes within Python's types."""

from dataclasses import dataclass
from datetime import date
from typing import Annotated, Any, TypedDict

import pytest
from leasehold import Kind, ObjectError
from leasehold._objects.values.typed import bounded_json, values_of
from pydantic import BaseModel, Field
from rooms import opened, raises, rooms, run
from test_values import VALUES, carried

RAW, TAGGED = b"\0\xff", {"$leasehold:bytes": "AP8="}
ESCAPED = r'{"\u0024leasehold:bytes":"AP8="}'
every_way = pytest.mark.parametrize("way", VALUES)


@dataclass
class File:
    data: bytes


class Part(TypedDict):
    data: bytes


class Upload(BaseModel, strict=True):
    data: bytes
    days: dict[int, tuple[date, ...]] = {}


@every_way
async def j9_bytes_arrive_at_any_depth_with_or_without_a_type(way):
    upload = Upload(data=RAW, days={1: (date(2026, 1, 2),)})
    hint = tuple[bytes, list[File], Part, Upload, set[str | bytes], dict[str, str] | bytes, Any]
    value = (b"", [File(RAW)], {"data": RAW}, upload, {"a", b"a"}, RAW, {"in": [RAW]})
    assert await carried(way, hint, value) == value


@pytest.mark.parametrize("hint", [bytes, Any])
@pytest.mark.parametrize("form", [bytearray, memoryview])
async def j9_another_buffer_arrives_as_bytes(hint, form):
    assert repr(await carried("argument", hint, form(RAW))) == repr(RAW)


@pytest.mark.parametrize(
    ("hint", "value", "text"),
    [
        (File, File("text"), "it.data: expected bytes, not str"),
        (str, RAW, "expected str, not bytes"),
        (Annotated[bytes, Field(max_length=1)], RAW, "at most 1"),
        (Any, [RAW, {1}], r"it\[1\]: JSON has no set"),
        pytest.param(bytes, bytes(800_000), "the limit is 1048576", id="large"),
    ],
)
async def j9_a_bad_value_is_refused_with_its_path(hint, value, text):
    with pytest.raises(ObjectError, match=text):
        await carried("argument", hint, value)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (dict[str, str], TAGGED),
        (Any, ESCAPED),
        (Any, TAGGED | {"more": 1}),
        (Any, [{"$leasehold:bytes": it} for it in ("AP8", "AP9=", "é", " AP8=", 7)]),
        (Any, '{"$leasehold:bytes":"AP8="}'),
    ],
)
async def j9_what_only_looks_like_bytes_stays_as_it_is(hint, value):
    assert await carried("entry", hint, value) == value


@every_way
@pytest.mark.parametrize("hint", [Any, list[Any], list[bytes | dict[str, str]]])
@pytest.mark.parametrize("value", [[TAGGED], [TAGGED, RAW]])
async def j9_a_dict_with_the_form_of_bytes_stays_a_dict(way, hint, value):
    assert await carried(way, hint, value) == value


def j9_such_a_dict_is_the_same_json_in_another_spelling():
    assert bounded_json(TAGGED) == ESCAPED
    assert values_of(dict[str, str]).decode('{"$leasehold:bytes":"AP8="}') == TAGGED


async def j9_an_entry_with_unknown_fields_keeps_such_dicts():
    @dataclass
    class Note:
        known: Any

    async def edit(room):
        note = await room.map("m", Note).get("a")
        note.known.append(RAW)
        room.map("m", Note).put("a", note)

    async with opened():
        await run(lambda room: room.map("m").put("a", {"known": [TAGGED], "unknown": [TAGGED, RAW]}))
        await run(edit)
        assert await rooms.at("a").map("m").get("a") == {"known": [TAGGED, RAW], "unknown": [TAGGED, RAW]}


async def j9_bytes_have_the_form_of_the_protocol_and_a_model_keeps_its_text():
    async with opened() as shop:
        await run(lambda room: (room.log("l").append(RAW), room.log("l", Upload).append(Upload(data=b"hi")))[0])
        texts = [text for _, text in shop.sent("commit")[0]["entries"][0]["changes"]]
    assert texts == ['{"$leasehold:bytes":"AP8="}', '{"data":"hi","days":{}}']


async def j9_an_entry_keeps_its_unknown_bytes_and_migrate_sees_bytes():
    async def edit(room):
        file = await room.map("m", File).get("a")
        file.data += b"!"
        room.map("m", File).put("a", file)

    async with opened():
        await run(lambda room: room.map("m").put("a", {"data": RAW, "hash": RAW}))
        await run(edit)
        assert await rooms.at("a").map("m").get("a") == {"data": RAW + b"!", "hash": RAW}
        assert await rooms.at("a").map("m", migrate=lambda row: row["hash"].hex()).get("a") == "00ff"


async def j9_a_call_by_name_takes_and_gives_bytes():
    files = Kind("file", initial=int)
    files.method(name="twice")(lambda _, data: 2 * data)
    async with opened(files):
        assert await files.at("a").call("twice", RAW) == 2 * RAW


async def j9_a_state_stays_plain_json():
    async with opened():
        await run(lambda room: room.state.append(TAGGED))
        with raises(ObjectError, "INVALID_STATE", "JSON has no bytes"):
            async with rooms.open("a") as room:
                room.state.append(RAW)
        assert await rooms.read("a") == [TAGGED]
