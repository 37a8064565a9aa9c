"""The faults. Each aims at one room, and returns whether it had the effect that its docstring names.

A fault can miss on a busy machine, for example if a lease lapses just before it. It is then tried again.
"""

import contextlib
import time
from collections.abc import Callable, Iterator

from chaos.live.clients import Room
from chaos.live.trial import POLL_S, Commit, Trial
from testbed.clusters.units import Unit
from testbed.processes import frozen
from testbed.stores.sql import Postgres
from testbed.waiting import wait_for

# That of the applications.
STORE_TIMEOUT_S = 2
MOVED = 1012

Fault = Callable[[Trial, Room], bool]


def move(trial: Trial, room: Room) -> bool:
    """a move closes sockets with 1012, and the room goes on at another unit"""
    former = room.latest
    closes = len(room.closes)
    target = trial.draw.choice([it for it in trial.units.running() if it.name != former.unit])
    executors = trial.units.report("executors")
    name = next(it["name"] for it in executors if it["address"] == target.address("application"))

    trial.units.admin("move", room.shard, "--to", name)
    successor = trial.await_successor(room, former)
    trial.await_calm()
    return successor.unit == target.name and MOVED in room.closes[closes:]


def replace(trial: Trial, unit: Unit) -> None:
    new = trial.add_unit()
    trial.units.stop(unit.name)
    trial.addresses = [it.public for it in trial.units.running()]
    new.await_ready()


def replace_the_owner(trial: Trial, room: Room) -> bool:
    """a unit's stop closes sockets with 1012, and the room goes on at another"""
    former = room.latest
    closes = len(room.closes)

    replace(trial, trial.unit_of(former))
    trial.await_calm()
    return room.latest.unit != former.unit and MOVED in room.closes[closes:]


def rollout(trial: Trial, room: Room) -> bool:
    """a rollout closes sockets with 1012, and all rooms go on at new units"""
    old = trial.units.running()
    closes = len(room.closes)

    for unit in trial.draw.sample(old, len(old)):
        replace(trial, unit)
    trial.await_calm()
    return all(trial.unit_of(it.latest) not in old for it in trial.rooms) and MOVED in room.closes[closes:]


@contextlib.contextmanager
def commit_under_way(trial: Trial, room: Room) -> Iterator[Commit]:
    """Holds the room's next commit back during the block, and keeps its editors quiet."""
    commit = trial.catch(room, "delay")
    room.is_quiet = True
    try:
        yield commit
    finally:
        commit.fault.resume.set()
        room.is_quiet = False


def deliver_after_the_next_load(trial: Trial, room: Room, commit: Commit) -> bool:
    """Returns whether the commit was not stored before the load.

    The editors are quiet, so the successor has saved nothing. The row's version still fits, and only the fence can
    refuse the commit.
    """
    trial.check_heard()
    trial.await_successor(room, commit.instance)
    is_late = not trial.is_stored(room, commit)
    trial.deliver(commit)
    return is_late


def kill_the_unit(trial: Trial, room: Room) -> bool:
    """a killed unit's commit arrives after the successor's load"""
    with commit_under_way(trial, room) as commit:
        trial.units.kill_with_children(trial.unit_of(commit.instance))
        is_late = deliver_after_the_next_load(trial, room, commit)
    trial.add_unit()
    return is_late


def freeze_the_unit(trial: Trial, room: Room) -> bool:
    """a unit is frozen during a commit, and wakes after the successor's load"""
    with commit_under_way(trial, room) as commit, frozen(trial.unit_of(commit.instance)):
        return deliver_after_the_next_load(trial, room, commit)


def kill_the_application(trial: Trial, room: Room) -> bool:
    """a killed application's commit arrives after the successor's load"""
    with commit_under_way(trial, room) as commit:
        trial.units.kill_with_children(trial.unit_of(commit.instance).application())
        return deliver_after_the_next_load(trial, room, commit)


def freeze_the_application(trial: Trial, room: Room) -> bool:
    """an application is frozen during a commit, and wakes after the successor's load"""
    with commit_under_way(trial, room) as commit:
        application = trial.unit_of(commit.instance).application()
        application.freeze()
        # The holder of a package runs on, and may store the commit in time.
        deliver_after_the_next_load(trial, room, commit)
        application.thaw()
    return room.latest.unit != commit.instance.unit


def refuse_commits(trial: Trial, room: Room) -> bool:
    """a commit that is refused for longer than store_timeout is sent again, and stored"""

    def next_attempt() -> Commit:
        commit = trial.catch(room, "delay")
        commit.fault.resume.set()
        return commit

    with contextlib.closing(Postgres(trial.server.url)) as database:
        database.sql("BEGIN")
        database.sql("SELECT FROM objects WHERE key = $1 FOR UPDATE", room.key)
        first = last = next_attempt()
        until = time.monotonic() + 1.5 * STORE_TIMEOUT_S
        while time.monotonic() < until:
            last = next_attempt()
        trial.check_heard()
        was_refused = not trial.is_stored(room, first)

    trial.await_edits(room, first)
    return was_refused and last.entries == first.entries and trial.is_stored(room, first)


def lose_an_answer(trial: Trial, room: Room) -> bool:
    """a commit is stored, and its answer is lost"""
    commit = trial.catch(room, "lose answer")
    trial.await_edits(room, commit)
    return trial.is_stored(room, commit)


def lose_a_commit(trial: Trial, room: Room) -> bool:
    """a commit gets no answer, and arrives after its edits were stored"""
    commit = trial.catch(room, "withhold")
    trial.check_heard()
    trial.await_edits(room, commit)
    trial.deliver(commit)
    return True


def await_the_end_of_the_instance(room: Room, closes: int) -> None:
    wait_for(f"a socket of {room.key} to be closed", lambda: room.closes[closes:], POLL_S)


def leave_a_commit_unknown(trial: Trial, room: Room) -> bool:
    """a stored commit whose outcome stays unknown ends its instance"""
    closes = len(room.closes)
    commit = trial.catch(room, "lose answer", outage=True)
    await_the_end_of_the_instance(room, closes)
    trial.relay.away = False

    trial.await_successor(room, commit.instance)
    return trial.is_stored(room, commit)


def crash_the_database(trial: Trial, room: Room) -> bool:
    """PostgreSQL crashes during a commit, and is away until all instances have ended"""
    formers = [it.latest for it in trial.rooms]
    closes = [len(it.closes) for it in trial.rooms]
    commit = trial.catch(room, "withhold", outage=True)
    trial.server.crash()
    for each, count in zip(trial.rooms, closes, strict=True):
        await_the_end_of_the_instance(each, count)

    trial.server.start()
    trial.check_heard()
    was_lost = not trial.is_stored(room, commit)
    trial.relay.away = False

    for each, former in zip(trial.rooms, formers, strict=True):
        trial.await_successor(each, former)
    trial.deliver(commit)
    return was_lost


OF_COMMITS: list[Fault] = [refuse_commits, lose_an_answer, lose_a_commit]
HAND_OVERS: list[Fault] = [move, replace_the_owner]
# Each of these waits for a lease to lapse.
LAPSES: list[Fault] = [kill_the_unit, freeze_the_unit, crash_the_database]
OTHERS: list[Fault] = [rollout, kill_the_application, freeze_the_application, leave_a_commit_unknown]
ALL = [*OF_COMMITS, *HAND_OVERS, *LAPSES, *OTHERS]


def share(number: int) -> list[Fault]:
    """The faults of a short run. Three numbers in a row get every hand-over and every lapse between them."""
    return [*OF_COMMITS, HAND_OVERS[number % len(HAND_OVERS)], LAPSES[number % len(LAPSES)]]
