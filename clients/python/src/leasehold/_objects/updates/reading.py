"""Says which pages of a document's log to read: in a turn, or from anywhere while its owner goes on writing.

A reading is a generator. It yields the arguments of `page`, and is sent that page. So async and blocking code share it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeVar

from ..errors import NotRun
from ..ranges import MAX_PAGE
from .format import Part
from .replay import Replay

MAX_ATTEMPTS = 10

R = TypeVar("R")
Page = list[tuple[int, Any]]
Reading = Generator[dict[str, Any], Page, R]


def up_to(goal: int, replay: Replay) -> Reading[None]:
    """Adds pages to `replay`, until it has the entry `goal` or the log ends."""
    while replay.last < goal:
        page = yield {"after": replay.last, "limit": MAX_PAGE}
        if not page:
            return
        replay.add(page)


def from_anywhere() -> Reading[list[bytes]]:
    """The updates of a whole document. It reads again if a snapshot or a delete has removed entries under it."""
    for _ in range(MAX_ATTEMPTS):
        replay = Replay()
        replay.add((yield {"limit": MAX_PAGE}))
        if replay.base is None:
            return []

        # The goal is taken after the first page. So it includes any snapshot that has replaced entries before that page.
        for goal, _ in (yield {"reverse": True, "limit": 1}):
            yield from up_to(goal, replay)

        number, _ = replay.base
        again = yield {"after": number - 1, "limit": 1}
        if [(at, Part.of_entry(at, entry)) for at, entry in again] == [replay.base]:
            return replay.updates
    raise NotRun("OVERLOADED", f"snapshots have overtaken {MAX_ATTEMPTS} reads of the updates in a row; try again")


async def run(reading: Reading[R], page: Callable[..., Awaitable[Page]]) -> R:
    try:
        arguments = next(reading)
        while True:
            arguments = reading.send(await page(**arguments))
    except StopIteration as end:
        result: R = end.value
        return result


def run_blocking(reading: Reading[R], page: Callable[..., Page]) -> R:
    try:
        arguments = next(reading)
        while True:
            arguments = reading.send(page(**arguments))
    except StopIteration as end:
        result: R = end.value
        return result
