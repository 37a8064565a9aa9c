"""A death that can be proved costs no lease, and no other frees a shard.

The lease outlasts each test, so a shard that moves was handed over or freed by a proof.
"""

import fcntl
import re
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from system.up.programs import APP, HANGING, KEY, SOURCE, key_of, listed, visit
from system.up.takeover import LEASE_S, WORDS, freeze, has_second_attempt, kill, restart, start_task
from testbed.calls import passes
from testbed.clusters.units import PARTS, LocalUnits, Unit
from testbed.commands import run
from testbed.marks import slow
from testbed.paths import BIN, PYTHON, ROOT
from testbed.ports import free_port
from testbed.waiting import poll, wait_for

LONG_LEASE = {"LEASEHOLD__LEASE__DURATION": "10m"}
CONTAINER = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
AFTER_GO = ("--", "sh", "-c", 'until [ -e go ]; do sleep 0.1; done; exec "$@"', "sh")
DEREGISTERED = "an earlier executor has ended, and is deregistered"
# So long a test looks for what must not happen.
WATCH_S = 1.5
FORKS_A_CHILD = f"""import os, runpy, signal, time
signal.signal(signal.SIGALRM, lambda *_: os.fork() or time.sleep(3600))
runpy.run_path({str(SOURCE)!r}, run_name="__main__")"""
CLOSES_THE_ALIVE_FILE = f"""import os, runpy, signal
def close(*_):
    for number in os.listdir("/proc/self/fd"):
        if os.path.realpath("/proc/self/fd/" + number).endswith(".alive"):
            os.close(int(number))
            print("the alive file is closed", flush=True)
signal.signal(signal.SIGALRM, close)
runpy.run_path({str(SOURCE)!r}, run_name="__main__")"""


@pytest.fixture
def fuse_folder(tmp_path: Path) -> Iterator[Path]:
    """A folder on a file system that is not known to be local."""
    folder = tmp_path / "fuse"
    folder.mkdir()
    run("bindfs", folder, folder)
    yield folder
    run("umount", "--lazy", folder)


def epochs(units: LocalUnits) -> dict[int, int]:
    """Of the shards that have an owner; empty without a leader."""
    return {it["shard"]: it["epoch"] for it in units.report("shards") or () if it["address"]}


def epochs_at(units: LocalUnits, unit: Unit) -> dict[int, int]:
    held = {it["shard"]: it["epoch"] for it in units.assignments() if it["address"] == unit.address("application")}
    assert held
    return held


def await_new_owners(units: LocalUnits, before: dict[int, int]) -> None:
    def have_moved() -> bool:
        now = epochs(units)
        return all(now.get(shard, 0) > epoch for shard, epoch in before.items())

    wait_for("the shards to get new owners", have_moved, 0.2)


def identity_folders(unit: Unit) -> list[Path]:
    return [it.parent for it in Path(unit.variables["HOME"]).rglob("identity.alive")]


def start_beside_leader(units: LocalUnits, *command: object, **variables: object) -> tuple[Unit, dict[int, int]]:
    """A unit with all shards, and their epochs. The leader has no application."""
    units.up("leader", **LONG_LEASE).await_ready()
    unit = units.up("a", *KEY, *command, **LONG_LEASE, **variables).await_ready()
    units.await_balance(1)
    return unit, epochs_at(units, unit)


def check_that_a_restart_frees_nothing(units: LocalUnits, unit: Unit, before: dict[int, int]) -> None:
    """The successor has another address, so it can join beside what is left of `unit`."""
    successor = units.up("a", *KEY, *APP, **unit.variables | {"LEASEHOLD_ADDRESS": "127.0.0.2", "PORT": free_port()})
    wait_for("the successor to join", lambda: successor.must_run() or "127.0.0.2-" in str(units.report("status")), 0.2)
    assert not poll(lambda: epochs(units).items() - before.items(), 0.2, WATCH_S)
    assert len(units.report("status")["executors"]) == 2
    assert not re.search(f"{DEREGISTERED}|waiting for an earlier|waiting until its application", successor.output())


@pytest.mark.parametrize("language", ["python", slow("node"), slow("rust")])
def test_u16_the_executor_of_a_killed_leader_hands_over_through_another_manager(units: LocalUnits, language: str) -> None:
    leader = units.up("a", *KEY, *HANGING[language], **LONG_LEASE).await_ready()
    other = units.up("b", *KEY, *AFTER_GO, *HANGING[language][1:], **LONG_LEASE)
    # Executors ask for the managers when another executor joins.
    wait_for("two managers", lambda: len(units.report("status")["managers"]) == 2, 0.2)
    (units.folder / "go").touch()
    units.await_start(other)
    key, before = key_of(units, leader), epochs_at(units, leader)
    assert leader.leads() and visit(other.public, key) == 1
    units.adopt_children(leader)
    leader.kill()
    await_new_owners(units, before)
    assert visit(other.public, key) == 2


@pytest.mark.slow
@pytest.mark.parametrize("language", HANGING)
def test_case_103_a_unit_in_a_new_pid_namespace_frees_the_shards_of_its_predecessor(units: LocalUnits, language: str) -> None:
    units.launcher = lambda _: CONTAINER
    unit, before = start_beside_leader(units, *HANGING[language])
    assert visit(unit.public, "ann") == 1
    kill(freeze(unit))
    # Only the state folder is kept.
    successor = units.up("a", *KEY, *HANGING[language], **unit.variables | {"TMPDIR": units.folder})
    await_new_owners(units, before)
    assert visit(successor.await_ready().public, "ann") == 2


@pytest.mark.slow
@pytest.mark.root
def test_u16_a_new_pid_namespace_without_its_own_proc_frees_the_shards_too(units: LocalUnits) -> None:
    units.launcher = lambda _: [it for it in CONTAINER if it != "--mount-proc"]
    unit, before = start_beside_leader(units, *APP)
    restart(units, unit)
    await_new_owners(units, before)


def test_case_104_a_restart_at_the_same_address_removes_only_the_old_lives(units: LocalUnits) -> None:
    shared = LONG_LEASE | {"LEASEHOLD_STATE_DIR": units.folder / "state"}
    neighbour = units.up("b", *WORDS, **shared).await_ready()
    unit = units.up("a", *WORDS, LEASEHOLD_COPIES=2, LEASEHOLD_CLUSTER_PORT=free_port(len(PARTS) + 1), **shared).await_ready()
    units.await_balance(3)

    def lives() -> dict[str, str]:
        return {it["address"]: it["id"] for it in units.report("status")["executors"]}

    before = lives()
    restart(units, unit)
    successor = units.units["a"].await_ready()
    units.await_balance(3)
    assert [address for address, life in lives().items() if life == before[address]] == [neighbour.address("application")]
    assert successor.output().count("the application is started") == 2
    assert len([it for it in (units.folder / "state").iterdir() if it.is_dir()]) == 3


def test_c2_a_dead_copy_is_not_blamed_for_the_shards_of_a_copy_that_died_with_it(units: LocalUnits) -> None:
    units.shards = 8  # With more, the leader would first ask whether the copy is alive.
    leader = units.up("leader", **LONG_LEASE).await_ready()
    unit = units.up("a", *WORDS, LEASEHOLD_COPIES=2, LEASEHOLD_CLUSTER_PORT=free_port(len(PARTS) + 1), **LONG_LEASE)
    unit.await_ready()
    units.await_balance(2)
    kill(freeze(unit))
    # The lock delays the deregistration of one copy.
    with (identity_folders(unit)[0] / "identity.alive").open() as alive:
        fcntl.flock(alive, fcntl.LOCK_SH)
        successor = units.up("a", *KEY, *AFTER_GO, *APP[1:], **unit.variables)
        successor.await_output(DEREGISTERED)
        wait_for("the other dead copy to own all shards", lambda: len(epochs(units)) == units.shards, 0.2)
    wait_for("the second deregistration", lambda: successor.output().count(DEREGISTERED) == 2)
    (units.folder / "go").touch()
    successor.await_ready()
    units.await_balance(2)
    assert "a move failed" not in leader.output()


@pytest.mark.slow
def test_c2_a_process_that_dies_before_it_confirms_a_grant_has_failed_that_move(units: LocalUnits) -> None:
    units.shards = 8
    first, _ = start_beside_leader(units, *APP)
    second = units.up("b", *WORDS, **LONG_LEASE).await_ready()
    units.await_balance(2)
    before, frozen = epochs_at(units, first), freeze(second)
    kill(freeze(first))
    units.up("a", "--", "sleep", "600", **first.variables)
    await_new_owners(units, before)
    kill(frozen)
    units.up("b", "--", "sleep", "600", **second.variables)
    units.units["leader"].await_output("a move failed")


@pytest.mark.slow
def test_u16_the_shards_are_freed_while_the_application_starts_and_a_stop_leaves_no_files(units: LocalUnits) -> None:
    units.await_start(*(units.up(name, *WORDS, **LONG_LEASE) for name in "ab"))
    before = epochs_at(units, unit := units.leader())
    kill(freeze(unit))
    units.up(unit.name, "--stop-within", "5s", "--", "sleep", "600", **unit.variables)
    await_new_owners(units, before)
    units.stop(unit.name)
    assert identity_folders(unit) == []


@pytest.mark.slow
def test_u16_a_listed_unit_deregisters_its_predecessor(units: LocalUnits) -> None:
    units.await_start(*(units.up(name, *WORDS, **it) for name, it in zip("abc", listed(3), strict=True)))
    before = epochs_at(units, unit := units.leader())
    restart(units, unit)
    units.units[unit.name].await_output(DEREGISTERED)
    await_new_owners(units, before)


@pytest.mark.parametrize(
    ("language", "survivor"),
    [
        ("python", "application"),
        slow("node", "application"),
        slow("rust", "application"),
        slow("python", "holder"),
        slow("python", "up"),
    ],
)
def test_u16_a_frozen_process_keeps_the_shards_until_it_ends(units: LocalUnits, language: str, survivor: str) -> None:
    unit, before = start_beside_leader(units, *HANGING[language])
    processes = freeze(unit)
    frozen = processes.pop(("up", "application", "holder").index(survivor))
    kill(processes)
    check_that_a_restart_frees_nothing(units, unit, before)
    frozen.kill()
    await_new_owners(units, before)


@pytest.mark.slow
def test_u16_an_application_that_has_closed_its_lock_keeps_the_shards_until_it_ends(units: LocalUnits) -> None:
    unit, before = start_beside_leader(units, "--", PYTHON, "-c", CLOSES_THE_ALIVE_FILE)
    unit.application().signal(signal.SIGALRM)
    unit.await_output("the alive file is closed")

    up, application, holder = freeze(unit)
    kill([up, holder])
    check_that_a_restart_frees_nothing(units, unit, before)

    application.kill()
    await_new_owners(units, before)


@pytest.mark.slow
@pytest.mark.parametrize("language", HANGING)
def test_u16_locks_that_exclude_nobody_free_no_shard_of_a_process_that_lives(units: LocalUnits, language: str) -> None:
    library = units.folder / "flock.so"
    run("cc", "-shared", "-fPIC", "-o", library, "-x", "c", "-", stdin="int flock(int file, int how) { return 0; }")
    unit, before = start_beside_leader(units, *HANGING[language], LD_PRELOAD=library)

    processes = freeze(unit)
    check_that_a_restart_frees_nothing(units, unit, before)

    kill(processes)
    await_new_owners(units, before)


@pytest.mark.slow
@pytest.mark.root
def test_u16_a_file_system_that_is_not_local_frees_no_shard(fuse_folder: Path, units: LocalUnits) -> None:
    unit, before = start_beside_leader(units, *APP, LEASEHOLD_STATE_DIR=fuse_folder, TMPDIR=fuse_folder)
    kill(freeze(unit))
    check_that_a_restart_frees_nothing(units, unit, before)


@pytest.mark.slow
@pytest.mark.root
def test_u16_a_state_folder_that_is_not_local_gives_way_to_the_temporary_one(fuse_folder: Path, units: LocalUnits) -> None:
    unit, before = start_beside_leader(units, *APP, LEASEHOLD_STATE_DIR=fuse_folder)
    assert "not known to be local" in unit.output()
    restart(units, unit)
    await_new_owners(units, before)


@pytest.mark.slow
@pytest.mark.root
def test_case_103_an_orphan_that_runs_on_keeps_the_shards_from_a_new_pid_namespace(units: LocalUnits) -> None:
    unit, before = start_beside_leader(units, "--", PYTHON, "-c", FORKS_A_CHILD)
    application = unit.application()
    application.signal(signal.SIGALRM)
    wait_for("a child beside the holder", lambda: len(application.children()) == 2)
    *others, orphan = freeze(unit)
    orphan.thaw()
    kill(others)
    units.launcher = lambda _: CONTAINER
    check_that_a_restart_frees_nothing(units, unit, before)
    orphan.kill()
    await_new_owners(units, before)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["identity", "identity.alive"])
def test_u16_a_copied_file_frees_no_shard(units: LocalUnits, name: str) -> None:
    unit, before = start_beside_leader(units, *APP)
    kill(freeze(unit))
    [folder] = identity_folders(unit)
    shutil.copy2((folder / name).rename(folder / "original"), folder / name)
    check_that_a_restart_frees_nothing(units, unit, before)


@pytest.mark.slow
def test_u16_files_that_were_locked_under_another_kernel_free_no_shard(units: LocalUnits) -> None:
    unit, before = start_beside_leader(units, *APP)
    kill(freeze(unit))
    [folder], boot = identity_folders(unit), Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    (folder / "identity").write_text((folder / "identity").read_text().replace(boot, boot[::-1]))
    check_that_a_restart_frees_nothing(units, unit, before)


@pytest.mark.slow
def test_u16_an_older_package_frees_no_shard(units: LocalUnits) -> None:
    """Up to 0.1.4, a package gives its holder no file to lock."""
    (holder := units.folder / "holder").write_text(f'#!/bin/sh\nexec {BIN}/shard-executor "$@" </dev/null\n')
    holder.chmod(0o700)
    unit, before = start_beside_leader(units, *APP, LEASEHOLD_EXECUTOR=holder)
    up, _application, holder = freeze(unit)
    kill([up, holder])
    check_that_a_restart_frees_nothing(units, unit, before)


@pytest.mark.slow
def test_u16_an_unwritable_state_folder_gives_way_to_the_temporary_one(units: LocalUnits) -> None:
    (units.folder / "file").touch()
    unit, before = start_beside_leader(units, *APP, LEASEHOLD_STATE_DIR=units.folder / "file/state")
    restart(units, unit)
    await_new_owners(units, before)


@pytest.mark.slow
def test_u16_a_folder_that_is_lost_refuses_no_start_and_frees_no_shard(units: LocalUnits) -> None:
    unit, before = start_beside_leader(units, *APP)
    shutil.rmtree(*identity_folders(unit))
    unit.application().kill()
    await_new_owners(units, before)
    before = epochs_at(units, unit.await_ready())
    kill(freeze(unit))
    check_that_a_restart_frees_nothing(units, unit, before)


@pytest.mark.slow
def test_j4_the_task_of_a_deregistered_process_waits_for_no_lease(units: LocalUnits) -> None:
    unit, before = start_beside_leader(units, "--key", "query:who", *APP)
    start_task(units, unit)
    restart(units, unit)
    await_new_owners(units, before)
    # However long the lease, an owner waits for a minute at most.
    wait_for("the second attempt", lambda: has_second_attempt(units), 0.1, patience=30)


@pytest.mark.slow
def test_j4_the_task_of_a_process_that_has_only_lapsed_gets_a_lease(units: LocalUnits) -> None:
    units.up("a", *WORDS).await_ready()
    units.await_start(unit := units.up("b", *WORDS))
    start_task(units, unit)
    before = epochs_at(units, unit)
    freeze(unit)
    await_new_owners(units, before)
    assert not poll(lambda: has_second_attempt(units), 0.1, LEASE_S / 2)
    wait_for("the second attempt", lambda: has_second_attempt(units), 0.1)


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["a", "b"], ids=["leader", "standby"])
def test_the_manuals_short_lease_replaces_a_vanished_unit_sooner(units: LocalUnits, victim: str) -> None:
    section = (ROOT / "docs/deploy/units.md").read_text().partition("## When a unit dies")[2].partition("\n## ")[0]
    short = dict(re.findall(r"^(LEASEHOLD__\w+)=(\w+)$", section, re.MULTILINE))
    units.up("a", *WORDS, **short).await_ready()
    units.await_start(*(units.up(name, *WORDS, **short) for name in "bc"))
    unit, other = units.units[victim], units.units["c"]
    key, kept, began = key_of(units, unit), epochs_at(units, other), time.monotonic()
    freeze(unit)
    wait_for("a new owner", lambda: passes(other.public, f"/visits/{key}"))
    print(f"served after {time.monotonic() - began:.1f} s")
    assert time.monotonic() - began < LEASE_S
    # An election may outlast the leases of the others.
    assert victim == "a" or kept.items() <= epochs_at(units, other).items()
