"""J9: bytes within Python's types."""

from dataclasses import dataclass
from datetime import date
from typing import Annotated, Any, TypedDict

import pytest
from leasehold import Kind, ObjectError
from pydantic import BaseModel, Field
from rooms import opened, raises, rooms, run
from test_values import VALUES, carried

RAW, TAGGED = b"\0\xff", {"$leasehold:bytes": "AP8="}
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
    assert await carried(way, hint, value, strict_values=True) == value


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
        (Any, [TAGGED], r"it\[0\]: this dict would be read back as bytes"),
        (list[Any], [TAGGED], "would be read back as bytes"),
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
        (Any, TAGGED | {"more": 1}),
        (Any, [{"$leasehold:bytes": it} for it in ("AP8", "AP9=", "é", " AP8=", 7)]),
        (Any, '{"$leasehold:bytes":"AP8="}'),
    ],
)
async def j9_what_only_looks_like_bytes_stays_as_it_is(hint, value):
    assert await carried("entry", hint, value) == value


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
