"""Processes of 0.1.2 serve beside new ones and after a rollback (M11). `make test-upgrade-objects` runs this file.

OLD_BIN is the folder of that release's binaries, and OLD_COMMIT its commit. The manager is of that release too.
"""

import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from system.objects.cluster import HERE, HOUR_MS, SHARDS, App, Cluster, note, now_ms, tell, timer
from system.objects.front import CALL_PATH, Request, proved
from testbed.clusters.local import LONG
from testbed.paths import ROOT
from testbed.waiting import PATIENCE, wait_for

pytestmark = pytest.mark.old_release

StartOld = Callable[..., App]


@contextlib.contextmanager
def old_binaries(cluster: Cluster) -> Iterator[None]:
    current, cluster.bin = cluster.bin, Path(os.environ["OLD_BIN"]).resolve()
    try:
        yield
    finally:
        cluster.bin = current


@pytest.fixture(scope="session")
def old_program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """It imports the package that is beside it."""
    folder = tmp_path_factory.mktemp("old")
    archive = subprocess.check_output(
        ["git", "archive", f"{os.environ['OLD_COMMIT']}:clients/python/src"], cwd=ROOT, timeout=PATIENCE
    )
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True, timeout=PATIENCE)
    return Path(shutil.copy(HERE / "old_app.py", folder))


@pytest.fixture
def start_old(fresh: Cluster, old_program: Path) -> StartOld:
    """Starts the manager in `fresh`, and returns the function that starts an old executor."""

    def start(**options: object) -> App:
        name = f"old{next(fresh.numbers)}"
        options |= {
            "managers": fresh.manager_grpc,
            "name": name,
            "store": fresh.store,
            "grace": LONG,
            "stall_timeout": LONG,
        }
        with old_binaries(fresh):
            return App(fresh, name, [sys.executable, "-B", old_program, json.dumps(options)])

    with old_binaries(fresh):
        fresh.cluster(SHARDS)
    return start


def replace_owner(cluster: Cluster, successor: App) -> App:
    """One step of a rollout, or of a rollback."""
    successor.held()
    cluster.spare = successor
    cluster.move()
    cluster.kill_with_children(cluster.spare)
    return successor


def new_rows(cluster: Cluster) -> list[list[tuple]]:
    tables = ("lives", "stored_entries", "messages", "outcomes", "secrets")
    return [sorted(cluster.sql(f"SELECT * FROM {table}"), key=repr) for table in tables]


def test_m11_case_94_an_old_executor_serves_beside_a_new_one_and_what_it_does_not_know_waits(
    fresh: Cluster, start_old: StartOld
) -> None:
    old = fresh.owner = start_old()
    old.holds(SHARDS)
    new = fresh.spare = fresh.app()
    for app in (old, new):
        app.holds(SHARDS // 2)
    theirs, ours = fresh.key(min(old.held())), fresh.key(min(new.held()))
    assert old.change(theirs, add=1) == 1
    new.run(
        ours, note("a"), tell(theirs, ["add", 10], note(1)), tell(theirs, note(2)), timer(theirs, ["add", 100], at=0)
    )
    assert new.call(theirs, "add", 1000).error == new.ask(theirs).error == (501, "UNKNOWN_METHOD")
    assert "0.1.3 or later" in new.last_error()
    fresh.fails(ours, 2)
    assert (old.change(theirs, add=1), fresh.waiting(ours)) == (2, 3)
    fresh.move()
    fresh.delivers(ours)
    assert (new.call(theirs, "add", 0).value, fresh.notes(theirs)) == (112, [1, 2])


def test_m11_a_rollback_loses_nothing_that_is_stored(fresh: Cluster, start_old: StartOld) -> None:
    new = fresh.owner = fresh.app()
    new.holds(SHARDS)
    later = timer("a", ["append", "timers", "due"], after=HOUR_MS, name="t")
    assert new.run("a", ["add", 1], note("a"), note("b"), ["put", "map", "m", "k", 1], later, once="r")[0] == 1
    follower = new.follow("a", log="log")
    follower.take(1)
    with fresh.files("fail-b"):
        new.run("a", tell("b", ["fail", "b"], note(1)), tell("b", note(2)))
        fresh.fails("a")
        old = replace_owner(fresh, start_old())
    fresh.sql(f"UPDATE messages SET due_at = {fresh.database.time(now_ms())} WHERE name = 't'")
    before = new_rows(fresh)
    assert old.change("a", add=10, once="old") == 11
    old = replace_owner(fresh, start_old())
    assert (old.change("a", add=100), new_rows(fresh)) == (111, before)

    new = replace_owner(fresh, fresh.app())
    fresh.delivers("a")
    assert (fresh.notes("b"), fresh.entries("a", "timers")) == ([1, 2], [(1, "due")])
    assert new.run("a", ["add", 1000], once="r")[0] == 1
    assert new.run("a", ["add", 0], note("c"), ["get", "map", "m", "k"]) == [111, 3, 1]
    assert new.follow("a", log="log", after=follower.cursor).take(2) == [(2, "b"), (3, "c")]


def test_m11_an_object_that_an_old_executor_deletes_leaves_its_successor_nothing(
    fresh: Cluster, start_old: StartOld
) -> None:
    # It is running already when the new tables are made.
    old = fresh.owner = start_old()
    old.holds(SHARDS)
    fresh.add_spare()
    new, keys, cursors = fresh.move(), ("made again by the old", "made again by the new"), []
    with fresh.files("fail-b"):
        for key in keys:
            timers = [timer(it, note("timer"), after=HOUR_MS) for it in (key, "b")]
            new.run(
                key, ["add", 1], note("old"), ["put", "map", "m", "k", 1], *timers, tell("b", ["fail", "b"], note(key))
            )
            follower = new.follow(key, log="log")
            cursors.append(follower.take(1) and follower.cursor)
        fresh.move()
    for key in keys:
        old.change(key, delete=True)
    assert old.change(keys[0], add=5) == 5
    assert fresh.sql("SELECT count(*) FROM entries") == [(0,)]
    fresh.sql(f"UPDATE messages SET due_at = {fresh.database.time(now_ms())}")

    fresh.move()
    for key, cursor, n in zip(keys, cursors, (5, 0), strict=True):
        assert new.run(key, ["add", 0], ["page", "map", "m", {}], note("new")) == [n, [], 1]
        assert new.follow(key, log="log", after=cursor).line() == {"error": "OBJECT_DELETED"}
    fresh.delivers(*keys)
    assert ([fresh.notes(key) for key in keys], sorted(fresh.notes("b"))) == ([["new"]] * 2, sorted(keys))


@pytest.mark.only("sqlite")
def test_m4_an_old_gateway_forwards_the_reserved_path_and_only_a_proof_opens_it(fresh: Cluster) -> None:
    fresh.boot()
    fresh.add_spare().call("a", "add", 1)
    with old_binaries(fresh):
        gateway = fresh.gateway(key="header:Room")
    [(secret,)] = fresh.sql("SELECT secret FROM secrets")
    good, bad = (proved(it, "a", ["add", 1]) for it in (secret, "the secret of a stranger"))
    wait_for(
        "the gateway to forward", lambda: Request(good.headers | {"Room": "a"}, good.body).post(gateway).status == 200
    )
    for headers in ({}, bad.headers):
        assert Request(headers | {"Room": "a"}, bad.body).post(gateway).status == 403
    assert fresh.room("a").n == 2


@pytest.mark.only("python", "node", "sqlite")
def test_m11_with_an_old_sidecar_a_package_refuses_what_that_would_drop(fresh: Cluster) -> None:
    with old_binaries(fresh):
        _, socket = fresh.sidecar()
    app = fresh.boot(socket=socket)
    assert app.open("a", ["add", 1]).value == [1]
    for step in (note("a"), tell("b"), timer("a", after=0), ["cancel", "t"], ["page", "log", "log", {}]):
        assert app.open("a", ["add", 1], step).error == (500, "UNSUPPORTED"), step
    assert app.call("a", "add", 1).error == app.ask("a").error == (500, "UNSUPPORTED")
    assert fresh.room("a").n == 1


@pytest.mark.only("sqlite")
def test_m11_an_old_package_on_a_new_sidecar_serves_and_is_sent_no_method(fresh: Cluster, start_old: StartOld) -> None:
    old = fresh.owner = start_old(socket=fresh.sidecar()[1])
    old.holds(SHARDS)
    new = fresh.add_spare()
    assert new.call("a", "add", 1).error == (501, "UNKNOWN_METHOD")
    fresh.move()
    with fresh.files("fail-b"):
        new.run("a", tell("b", ["fail", "b"], ["add", 1]))
        fresh.move()
    assert (old.change("b", add=10), fresh.waiting("a")) == (10, 1)
    fresh.move()
    fresh.delivers("a")
    assert fresh.room("b").n == 11


@pytest.mark.only("sqlite")
def test_m7_a_follower_waits_while_an_old_executor_has_its_object(fresh: Cluster, start_old: StartOld) -> None:
    new = fresh.owner = fresh.app()
    new.holds(SHARDS)
    new.run("a", note("before"))
    follower = new.follow("a", log="log")
    assert follower.take(1) == [(1, "before")]
    old = fresh.spare = start_old()
    old.held()
    fresh.move().logs("caught", CALL_PATH)
    fresh.move().run("a", note("after"))
    assert follower.take(1) == [(2, "after")]
