"""Logs and maps within a turn."""

import asyncio
from dataclasses import dataclass
from datetime import datetime, timedelta

import pytest
from leasehold import NotRun, ObjectError
from rooms import MINUTE, note, notes, opened, raises, rooms, run

MIB = 2**20


@dataclass
class Line:
    text: str


async def m6_get_has_a_default_and_a_turn_that_is_over_takes_nothing():
    async with opened():
        async with rooms.open("a") as room:
            chat = room.log("chat")
            assert await chat.get(1, "gone") == "gone"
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


@pytest.mark.parametrize(
    ("mistake", "code", "text"),
    [
        (lambda room: room.log("l", Line).append("x"), "INVALID_STATE", "log l[1] cannot be encoded: expected Line"),
        (lambda room: room.log("l").append("x" * MIB), "INVALID_STATE", "the limit is 1048576"),
        (lambda room: [room.log("l").append("x" * (MIB - 2)) for _ in range(5)], "INVALID_STATE", "4194304 bytes"),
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


async def fill(count, text="x"):
    await run(lambda room: [room.log("l").append(text) for _ in range(count)])


@pytest.mark.parametrize(
    ("options", "numbers"),
    [
        ({}, range(1, 2501)),
        ({"reverse": True}, range(2500, 0, -1)),
        ({"after": 100, "before": 2400}, range(101, 2400)),
        ({"after": 100, "before": 2400, "reverse": True}, range(2399, 100, -1)),
        ({"after": 2500}, []),
    ],
)
async def m6_all_entries_of_a_range_come_without_paging_by_hand(options, numbers):
    expected = [(number, "x") for number in numbers]
    async with opened():
        await fill(2500)
        remote = rooms.at("a").log("l")
        assert await remote.all(**options) == expected
        assert await asyncio.to_thread(remote.all_blocking, **options) == expected
        async with rooms.open("a") as room:
            assert await room.log("l").all(**options) == expected


async def m6_iterating_goes_on_after_a_page_that_its_size_has_cut_short():
    async with opened():
        for _ in range(2):
            await fill(3, "x" * (MIB - 2))
        remote = rooms.at("a").log("l")
        assert len(await remote.page()) < 6
        assert [number async for number, _ in remote.items()] == [1, 2, 3, 4, 5, 6]
        async with rooms.open("a") as room:
            assert [number async for number, _ in room.log("l").items()] == [1, 2, 3, 4, 5, 6]


async def m6_a_turn_may_change_a_map_while_it_iterates_and_sees_its_own_changes():
    async with opened():
        await run(lambda room: [room.map("m", Line).put(key, Line("old")) for key in "abcd"])
        async with rooms.open("a") as room:
            lines = room.map("m", Line)
            lines.put("e", Line("own"))
            seen = []
            async for key, line in lines.items():
                seen.append((key, line.text))
                lines.delete(key)
                lines.put(f"z{key}", line)
                if key == "a":
                    lines.delete("b")
                    lines.put("c", Line("new"))

        assert seen == [("a", "old"), ("c", "new"), ("d", "old"), ("e", "own")]
        assert [key for key, _ in await rooms.at("a").map("m").all()] == ["za", "zc", "zd", "ze"]


async def m6_a_bad_bound_of_an_iteration_is_named():
    async with opened():
        with raises(NotRun, "INVALID_FIELD", "after"):
            await rooms.at("a").map("m").all(after=1)
