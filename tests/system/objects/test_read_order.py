"""No read goes backwards: whoever has seen a commit, in any way, finds it in each later read (K14).

The relay delays or loses the answer to a commit. The database has the commit meanwhile, and the owner's memory does not.
READ_SEEDS has the seeds of the property.
"""

import os
import random
import time
from collections.abc import Callable
from dataclasses import dataclass
from http.client import HTTPConnection
from typing import Any

import pytest

from system.objects.cluster import STORE_TIMEOUT, App, Cluster, Step, note, start, tell
from system.objects.test_operators import begin
from testbed.calls import answer
from testbed.waiting import wait_for

pytestmark = pytest.mark.only("postgres")

SEEDS = [int(it) for it in os.environ.get("READ_SEEDS", "0").split()]
LONGEST_DELAY_S = 0.2
LOST_ANSWERS = 0.2
LAST_ENTRY = ["page", "log", "log", {"reverse": True, "limit": 1}]
COUNT_ENTRY = ["get", "map", "counts", "n"]


@dataclass(frozen=True)
class Commit:
    """The commit that has brought a room's `n`, its log and its map to `number`."""

    key: str
    number: int
    # The room to which it sends a message.
    receiver: str
    caller: HTTPConnection


def counting(number: int) -> list[Step]:
    return [["add", 1], note(number), ["put", "map", "counts", "n", number]]


def marker_of(key: str) -> str:
    return f"marked-{key}."


def marking(key: str) -> Step:
    """Lets the relay tell this commit from the reads of its key."""
    return ["append", "marks", marker_of(key)]


def see_by_answer(_: App, commit: Commit) -> None:
    assert answer(commit.caller).value[0] == commit.number


def see_by_message(app: App, commit: Commit) -> None:
    assert app.follow(commit.receiver, log="log").take(1) == [(1, commit.number)]


def see_by_read(app: App, commit: Commit) -> None:
    assert app.ask(commit.key).value["n"] == commit.number


def see_by_get(app: App, commit: Commit) -> None:
    assert app.ask(commit.key, *COUNT_ENTRY).value == commit.number


def see_by_page(app: App, commit: Commit) -> None:
    assert app.ask(commit.key, *LAST_ENTRY).value[0][0] == commit.number


def see_by_follower(app: App, commit: Commit) -> None:
    assert app.follow(commit.key, log="log", last=1).take(1) == [(commit.number, commit.number)]


def see_by_watch(app: App, commit: Commit) -> None:
    assert app.follow(commit.key).line()["n"] == commit.number


def see_by_output(app: App, commit: Commit) -> None:
    [(_, end)] = app.follow(commit.key, output=commit.key).take(1)
    assert end["status"] == "cancelled"


# The owner shows a commit in these ways only after the database has answered.
AFTER_ANSWER = (see_by_answer, see_by_message)
WAYS_TO_SEE = (*AFTER_ANSWER, see_by_read, see_by_get, see_by_page, see_by_follower, see_by_watch, see_by_output)


@dataclass(frozen=True)
class Read:
    route: str
    fields: dict[str, Any]
    # Finds the number of the commit in the answer.
    number_in: Callable[[Any], int]


ANYWHERE = {
    "read": Read("ask", {}, lambda state: state["n"]),
    "read_cached": Read("ask", {"step": ["cached"]}, lambda state: state["n"]),
    "get": Read("ask", {"step": COUNT_ENTRY}, lambda value: value),
    "page": Read("ask", {"step": LAST_ENTRY}, lambda page: page[0][0]),
    "a method": Read("call", {"method": "run", "args": [[["add", 0]]]}, lambda values: values[0]),
}
AT_OWNER = ANYWHERE | {
    "read from memory": Read("read_here", {}, lambda state: state["n"]),
    "a block": Read("open", {"steps": [["add", 0]]}, lambda values: values[0]),
    "get in a block": Read("open", {"steps": [COUNT_ENTRY]}, lambda values: values[0]),
}


def begin_commit(cluster: Cluster, chance: random.Random, key: str, number: int) -> Commit:
    """It also sends a message, and leaves the output of a task that it starts and cancels."""
    receiver = cluster.key()
    steps = [*counting(number), marking(key), tell(receiver, note(number)), start("talker", key), ["cancel", key]]
    if chance.choice(["block", "method"]) == "block":
        caller = cluster.owner.send("open", key, steps=steps)
    else:
        caller = chance.choice([cluster.owner, cluster.spare]).begin_call(key, "run", steps)
    return Commit(key, number, receiver, caller)


def stale_reads(cluster: Cluster, chance: random.Random, see: Callable[[App, Commit], None]) -> list[str]:
    """Sees one commit in this way, then reads in every way. Returns the reads that lack the commit."""
    key = cluster.key()
    number = chance.randint(1, 3)
    for earlier in range(1, number):
        cluster.owner.run(key, *counting(earlier))

    fault = cluster.relay.plan("lose answer" if chance.random() < LOST_ANSWERS else "delay answer", marker_of(key))
    commit = begin_commit(cluster, chance, key, number)
    fault.wait()
    if see in AFTER_ANSWER:
        fault.resume.set()
    see(chance.choice([cluster.owner, cluster.spare]), commit)

    reads = [(cluster.owner, *it) for it in AT_OWNER.items()] + [(cluster.spare, *it) for it in ANYWHERE.items()]
    chance.shuffle(reads)
    connections = [app.send(read.route, key, **read.fields) for app, _, read in reads]
    time.sleep(chance.uniform(0, LONGEST_DELAY_S))  # This is the delay of the answer.
    fault.resume.set()

    stale = []
    for (app, name, read), connection in zip(reads, connections, strict=True):
        found = read.number_in(answer(connection).value)
        if found != number:
            place = "the owner" if app is cluster.owner else "another process"
            stale.append(f"{see.__name__} had commit {number}, then {name} at {place} had {found}")
    if see is not see_by_answer:
        see_by_answer(cluster.owner, commit)
    return stale


@pytest.mark.parametrize("seed", SEEDS)
def test_k14_a_commit_that_was_seen_in_any_way_is_in_each_later_read(shared: Cluster, seed: int) -> None:
    chance = random.Random(seed)
    ways = chance.sample(WAYS_TO_SEE, len(WAYS_TO_SEE))
    assert [read for see in ways for read in stale_reads(shared, chance, see)] == []


def begin_cached_reads(cluster: Cluster, key: str) -> list[HTTPConnection]:
    """Returns once the first of them has reached the owner's memory."""
    here = cluster.owner.send("read_here", key)
    cluster.owner.logs("reading", key)
    return [here, *(app.send("ask", key, step=["cached"]) for app in (cluster.owner, cluster.spare))]


def counts(reads: list[HTTPConnection]) -> list[int]:
    return [answer(it).value["n"] for it in reads]


def test_k14_a_cached_read_waits_for_no_running_turn(shared: Cluster) -> None:
    key = shared.key()
    shared.owner.run(key, ["add", 1])
    loads = shared.owner.metric("loads_total")
    with shared.busy(key):
        assert counts(begin_cached_reads(shared, key)) == [1, 1, 1]
    assert shared.owner.metric("loads_total") == loads


def test_k14_a_cached_read_waits_for_no_later_commit(shared: Cluster) -> None:
    key = shared.key()
    first = shared.relay.plan("delay answer", marker_of(key))
    callers = [shared.owner.begin_call(key, "run", [["add", 1], marking(key)])]
    first.wait()
    second = shared.relay.plan("delay", marker_of(key))
    callers.append(shared.enqueue(key, ["add", 1], marking(key)))

    reads = begin_cached_reads(shared, key)
    first.resume.set()
    second.wait()
    assert counts(reads) == [1, 1, 1]

    second.resume.set()
    assert [answer(it).value[0] for it in callers] == [1, 2]


def test_k14_a_deletion_by_an_operator_is_in_each_later_read(shared: Cluster) -> None:
    key = shared.key()
    shared.owner.run(key, ["add", 1])
    load = shared.relay.plan("delay", key)
    command = begin(shared, "delete", "room", key)
    load.wait()
    deletion = shared.relay.plan("delay answer", key)
    load.resume.set()
    deletion.wait()
    assert shared.spare.ask(key).value["n"] == 0

    reads = begin_cached_reads(shared, key)
    deletion.resume.set()
    assert counts(reads) == [0, 0, 0]
    assert command.exit_code() == 0


@pytest.mark.slow
def test_k14_no_cached_read_lacks_a_commit_whose_outcome_is_unknown(fresh: Cluster) -> None:
    owner = fresh.boot(store_timeout=STORE_TIMEOUT)
    fresh.add_spare()
    fresh.spare.run("a", ["add", 1])
    fault = fresh.relay.plan("lose answer", marker_of("a"), outage=True)
    caller = owner.send("open", "a", steps=[["add", 1], marking("a")])
    fault.wait()
    assert fresh.room("a").n == 2

    here, *through_at = begin_cached_reads(fresh, "a")
    assert answer(caller).error == (504, "OUTCOME_UNKNOWN")
    assert answer(here).error == (503, "STORE_UNAVAILABLE")
    fresh.relay.away = False
    for read in map(answer, through_at):
        assert read.status == 503 or read.value["n"] == 2
    wait_for("the key to serve", lambda: owner.ask("a", "cached").status == 200)
    assert owner.ask("a", "cached").value["n"] == 2


@pytest.mark.slow
def test_k14_in_an_outage_a_cached_read_answers_once_the_commit_has_failed(fresh: Cluster) -> None:
    owner = fresh.boot(store_timeout=2 * STORE_TIMEOUT)
    fresh.add_spare()
    fresh.spare.run("a", ["add", 1])
    owner.run("b", ["add", 1])
    fresh.relay.go_away()
    # The first commit may go out on a connection whose end was not noticed yet, and so have an unknown outcome.
    assert owner.open("b", ["add", 1]).status in (503, 504)

    caller = owner.send("open", "a", steps=[["add", 1], ["say", "a"]])
    owner.logs("ran", "a")
    assert counts(begin_cached_reads(fresh, "a")) == [1, 1, 1]
    assert answer(caller).error == (503, "STORE_UNAVAILABLE")
