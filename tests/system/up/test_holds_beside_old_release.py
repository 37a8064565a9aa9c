"""Units of 0.1.6, which know no holds, run beside new ones while a key is held. `make test-upgrade-objects` runs this file.

OLD_BIN is the folder of that release's binaries, and OLD_COMMIT its commit.
"""

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from xxhash import xxh3_64_intdigest

from testbed.clusters.units import LocalUnits, Unit
from testbed.releases import released_packages
from testbed.waiting import wait_for
from testbed.workloads.bad_key import POLL_S, SOURCES, Rooms, application, ask

pytestmark = pytest.mark.old_release

BAD = "culprit"
OTHERS = [f"room-{number}" for number in range(30)]


@contextlib.contextmanager
def old_release(rooms: Rooms, language: str) -> Iterator[None]:
    """The units and commands that start during the block are of the old release."""
    present = rooms.units.bin, rooms.command, rooms.variables
    packages = released_packages(os.environ["OLD_COMMIT"])
    rooms.units.bin = Path(os.environ["OLD_BIN"]).resolve()
    if language == "node":
        rooms.variables = rooms.variables | {"PACKAGE": packages / "typescript"}
    else:
        # A program imports the package that is beside it.
        rooms.command = [rooms.command[0], shutil.copy(SOURCES / "app.py", packages / "python/src/bad_key.py")]
    try:
        yield
    finally:
        rooms.units.bin, rooms.command, rooms.variables = present


def move_to(rooms: Rooms, unit: Unit) -> None:
    """Moves the bad key's shard to the unit."""
    units = rooms.units
    units.await_start(*units.running())
    name = next(it["name"] for it in units.report("executors") if it["address"] == unit.address("application"))
    units.admin("move", xxh3_64_intdigest(BAD.encode()) % units.shards, "--to", name)
    wait_for(f"{unit.name} to own the key", lambda: rooms.owner(BAD) is unit, POLL_S)


def expect_held(rooms: Rooms) -> None:
    wait_for("status to name the key", lambda: list(rooms.shown_holds() or ()) == [BAD], POLL_S)
    for unit in rooms.units.running():
        assert ask(unit.public, f"POST /rooms/{BAD}/method/refused").error == (429, "OVERLOADED")


def edit_others(rooms: Rooms, text: str) -> None:
    for key in OTHERS:
        rooms.insist(f"POST /rooms/{key}/method/{text}")


@pytest.mark.parametrize("language", ["python", "node"])
def test_c10_a_hold_outlasts_a_rollout_and_a_rollback_beside_units_that_know_none(units: LocalUnits, language: str) -> None:
    rooms = Rooms(units, application(language, units.bin))
    with old_release(rooms, language):
        rooms.start(3)
    first, second, third = units.running()
    rooms.insist(f"POST /rooms/{BAD}/method/before")

    # The key strikes a new unit twice, in the middle of a rollout.
    new = rooms.replace(first)
    for _ in range(2):
        move_to(rooms, new)
        process = new.application()
        ask(new.public, f"POST /rooms/{BAD}/method/crash")
        wait_for("the crash", process.has_ended)
    move_to(rooms, new)
    expect_held(rooms)
    edit_others(rooms, "mixed")

    rooms.replace(second)
    rooms.replace(third)
    move_to(rooms, new)
    expect_held(rooms)
    edit_others(rooms, "new")

    # Old units run the held method, and leave its record alone.
    strikes = rooms.strikes()
    with old_release(rooms, language):
        old = [rooms.replace(unit) for unit in units.running()]
        rooms.insist(f"POST /rooms/{BAD}/method/rolled-back")
        edit_others(rooms, "old")
        wait_for("status to be clear", lambda: rooms.shown_holds() == {}, POLL_S)
    assert rooms.strikes() == strikes

    # An old leader shows the hold of a new unit, and passes on the retry of an old command.
    new = rooms.add_unit()
    move_to(rooms, new)
    assert units.leader() in old
    with old_release(rooms, language):
        expect_held(rooms)
        units.admin("objects", "retry", "room", BAD)
    rooms.insist(f"POST /rooms/{BAD}/method/freed")

    assert set(rooms.edits(BAD)) == {"before", "rolled-back", "freed"}
    assert [key for key in OTHERS if set(rooms.edits(key)) != {"mixed", "new", "old"}] == []
