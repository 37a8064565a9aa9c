"""Logs and maps within a turn."""

from dataclasses import dataclass
from datetime import datetime, timedelta

import pytest
from leasehold import NotRun, ObjectError
from rooms import MINUTE, note, notes, opened, raises, rooms, run, say

MIB = 2**20


@dataclass
class Line:
    text: str


async def m6_a_turn_reads_its_own_changes_and_nobody_else_does_before_the_commit():
    async with opened() as shop:
        await say("a", "b", "c")
        await shop.move_and_return()
        async with rooms.open("a") as room:
            chat = room.log("chat")
            chat.put(1, "A")
            chat.delete(2)
            assert (chat.append("d"), await chat.get(1), await chat.get(2, "gone"), await chat.get(3)) == (
                4,
                "A",
                "gone",
                "c",
            )
            assert await chat.page(after=1) == [(3, "c"), (4, "d")]
            assert await chat.page(before=4, reverse=True, limit=2) == [(3, "c"), (1, "A")]
            assert await rooms.at("a").log("chat").page() == [(1, "a"), (2, "b"), (3, "c")]
        assert (await rooms.at("a").log("chat").page(), shop.database.rows["room", "a"]["version"]) == (
            [(1, "A"), (3, "c"), (4, "d")],
            2,
        )
        with pytest.raises(RuntimeError, match="has ended"):
            chat.append("late")


async def m6_a_map_is_ordered_by_the_bytes_of_its_keys_and_keeps_the_type_of_its_entries():
    keys = ["Z", "a", "\uffff", "\U0001f600"]
    async with opened():
        await run(lambda room: [room.map("m", Line).put(key, Line(key)) for key in reversed(keys)])
        remote = rooms.at("a").map("m", Line)
        assert await remote.page() == [(key, Line(key)) for key in keys]
        assert (await remote.get("a"), await remote.get("b"), await rooms.at("a").log("m").page()) == (
            Line("a"),
            None,
            [],
        )
        with raises(ObjectError, "INVALID_STATE", "map m['a'] cannot be decoded"):
            await rooms.at("a").map("m", int).get("a")


async def m6_a_range_is_deleted_in_bounded_steps_and_its_numbers_are_not_used_again():
    async def trim(room):
        return await room.log("chat").delete_range(limit=2)

    async with opened() as shop:
        await say(*"abc")
        assert [await run(trim) for _ in range(3)] == [2, 1, 0]
        await shop.move_and_return()
        assert await run(lambda room: room.log("chat").append("d")) == 4


async def m6_a_new_object_inherits_nothing_from_a_deleted_one():
    async with opened():
        await say("old")
        await run(lambda room: [room.map("m").put("k", 1), room.delete()])
        await say("new")
        assert (await rooms.at("a").log("chat").page(), await rooms.at("a").map("m").page()) == ([(1, "new")], [])


async def m6_a_page_ends_at_about_4_mib():
    async with opened():
        for _ in range(3):
            await say(*["x" * (MIB - 2)] * 2)
        assert len(await rooms.at("a").log("chat").page()) == 4


@pytest.mark.parametrize(
    ("mistake", "code", "text"),
    [
        (lambda room: room.log("no spaces"), "INVALID_FIELD", "log must be 1 to 128"),
        (lambda room: room.map("m").put("", 1), "INVALID_FIELD", "key must be 1 to 1024"),
        (lambda room: room.log("l").put(1, "x"), "INVALID_FIELD", "number must be"),
        (lambda room: room.log("l", Line).append("x"), "INVALID_STATE", "log l[1] cannot be encoded: expected Line"),
        (lambda room: room.log("l").append("x" * MIB), "INVALID_STATE", "the limit is 1048576"),
        (lambda room: [room.log("l").append("x" * (MIB - 2)) for _ in range(5)], "INVALID_STATE", "4194304 bytes"),
        (lambda room: [room.log("l").append(0) for _ in range(10_001)], "INVALID_STATE", "10000 entries"),
        (lambda room: [room.log(f"l{n}").append(0) for n in range(101)], "INVALID_STATE", "100 logs"),
        (lambda room: [room.send(note, "b", 0) for _ in range(1001)], "INVALID_STATE", "1000 sends"),
        (lambda room: room.send(note, "", 0), "INVALID_FIELD", "key must be"),
        (lambda room: room.send(note, "b", 0, name="x"), "INVALID_FIELD", "only for a timer"),
        (lambda room: room.send(note, "b", 0, after=60), "INVALID_FIELD", "must be a timedelta"),
        (lambda room: room.send(note, "b", 0, after=MINUTE, at=room.now()), "INVALID_FIELD", "cannot be given with"),
        (lambda room: room.send(note, "b", 0, after=timedelta.max), "INVALID_STATE", "1970 to 9999"),
        (lambda room: room.send(note, "b", 0, at=datetime.min), "INVALID_STATE", "with a zone"),
        (lambda room: room.cancel("x" * 257), "INVALID_FIELD", "name must be 1 to 256"),
    ],
)
async def m6_bad_input_or_too_much_in_a_turn_is_named_and_stores_nothing(mistake, code, text):
    async with opened() as shop:
        with raises(NotRun, code, text):
            await run(lambda room: [room.state.append("lost"), mistake(room)])
        assert (await notes(), shop.sent("commit")) == ([], [])
