"""What the package tells the holder of its blocks and live objects. tests/system/up/test_page.py has the whole way."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import leasehold
import pytest
from django.http import Http404
from leasehold._objects.owner import figures
from leasehold._objects.owner.block_ends import count_error
from starlette.exceptions import HTTPException
from support import until
from test_operations import connected, counters


class Channel(list):
    tell = list.append


class Unreadable(Exception):
    @property
    def status(self):
        raise RuntimeError


@pytest.fixture(autouse=True)
def soon(monkeypatch):
    monkeypatch.setattr(figures, "REPORT_S", 0.005)


@pytest.mark.parametrize(
    ("error", "rejected", "failed"),
    [
        (KeyError("title"), 0, 1),
        (HTTPException(503), 0, 1),
        (Unreadable(), 0, 1),
        (leasehold.ObjectError("OVERLOADED", ""), 0, 1),
        (leasehold.Rejected("no"), 1, 0),
        (leasehold.ObjectError("INVALID_FIELD", ""), 1, 0),
        (HTTPException(409), 1, 0),
        (Http404(), 1, 0),
        (asyncio.CancelledError(), 0, 0),
        (leasehold.ObjectError("TURN_CANCELLED", ""), 0, 0),
    ],
)
def v8_an_error_on_purpose_or_a_cancel_is_no_failure_of_a_block(error, rejected, failed):
    tally = figures.Tally()
    count_error(tally, "a", error)
    assert (tally.rejected, tally.failed) == (rejected, failed)


async def v8_blocks_are_reported_together_with_a_few_errors():
    async with connected() as (_, second):
        # These blocks do not wait, so no report comes between them.
        for number in range(20):
            with suppress(KeyError):
                async with counters.open("a"):
                    if number >= 3:
                        raise KeyError(number)

        [[ends]] = await until(lambda: [it["ends"] for it in second.sent("figures") if "ends" in it])
        assert (ends["step"], ends["succeeded"], ends["failed"]) == ("open", 3, 17)
        assert [it["error"] for it in ends["errors"]] == [f"KeyError: {number}" for number in range(3, 8)]
        assert "raise KeyError(number)" in ends["errors"][0]["traceback"]


async def v8_a_new_connection_is_told_of_all_instances_and_of_none_that_have_gone(monkeypatch):
    monkeypatch.setattr(figures, "MAX_OBJECTS_IN_LINE", 2)
    channel = Channel()
    reports = figures.Figures(channel, {})
    for key in "abcd":
        reports.count_live("room", key, instances=1)
    reports.note_end("room", "b", "idle")
    reports.count_live("room", "b", instances=-1)

    for _ in range(2):
        reports.start()
        reports.stop()
    keys = [[it["key"] for it in line.get("live", ())] for line in channel]
    assert keys == [[], ["a", "c"], ["d"]] * 2


async def v8_each_connection_is_told_once_which_kinds_have_live_objects():
    channel = Channel()
    kinds = {"cart": SimpleNamespace(name="cart", live=None), "room": SimpleNamespace(name="room", live=object())}
    reports = figures.Figures(channel, kinds)

    for _ in range(2):
        reports.start()
        reports.count_live("room", "a", instances=1)
        lines = len(channel)
        await until(lambda lines=lines: len(channel) > lines)
        reports.stop()
    assert [line["live_kinds"] for line in channel if "live_kinds" in line] == [["room"]] * 2
