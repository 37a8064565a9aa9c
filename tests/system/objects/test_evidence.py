"""A failed task, message, timer or alarm keeps its evidence (V5)."""

import json
from typing import Any

import pytest

from system.objects.cluster import HOUR_MS, SHARDS, App, Cluster, now_ms, start, tell, timer
from system.objects.test_operators import fail_alarm, objects, report, stored
from testbed.clusters.local import T
from testbed.commands import output, run
from testbed.paths import BIN
from testbed.waiting import wait_for

CAUSE = "planned cause"
# Each traceback names a file of the application.
SOURCE = "tests/system/objects/"


def show(cluster: Cluster, what: str, key: str, *flags: str) -> str:
    return output(objects(cluster, "show", "counter" if what == "alarm" else "room", key, *flags))


def failed(cluster: Cluster, what: str, key: str) -> dict[str, Any]:
    """Waits until the alarm of a counter has evidence, or the first of a room's tasks, timers or messages."""

    def read() -> Any:
        shown = json.loads(show(cluster, what, key, "--json"))[what]
        return (shown if what == "alarm" else shown["items"][0])["evidence"]

    wait_for(f"evidence in the {what} of {key}", read, 0.1)
    return read()


def kill_last(cluster: Cluster, app: App) -> None:
    """Returns once the manager knows, so that `show` waits for no owner."""
    cluster.kill_with_children(app)
    wait_for("the executors to go", lambda: not cluster.report("status")["executors"], 0.1)


def check_each_sort_after_its_process_is_gone(cluster: Cluster) -> None:
    app, began = cluster.owner, now_ms()
    with cluster.files("fail-a"):
        app.run("a", start("single", "a"), tell("b", ["fail", "a"]), timer("b", ["fail", "a"], after=0))
        app.change("a", alarm=began)
        cluster.fails("a", 3)
        failed(cluster, "alarm", "a")
        kill_last(cluster, app)
    for what in ("tasks", "messages", "timers", "alarm"):
        evidence = failed(cluster, what, "a")
        assert (evidence["process"], began <= evidence["at_ms"] <= now_ms()) == (app.name, True)
        if (what, cluster.language) == ("alarm", "rust"):  # Its error need only be `Display`.
            assert CAUSE in evidence["error"]
        else:
            assert [it.removeprefix("OSError: ") for it in evidence["causes"]] == [CAUSE]
            assert SOURCE in evidence["traceback"]
        text = show(cluster, what, "a")
        lines = [f"    | {it}" for it in (evidence["traceback"] or "").splitlines()]
        assert all(it in text for it in (f"on {app.name}, attempt {evidence['attempt']}", CAUSE, *lines)), text


@pytest.mark.slow
def test_v5_tasks_messages_timers_and_alarms_keep_their_evidence_after_their_process_is_gone(fresh: Cluster) -> None:
    fresh.boot(lease=T)
    check_each_sort_after_its_process_is_gone(fresh)


@pytest.mark.slow
@pytest.mark.only("python", "postgres")
def test_v5_partitions_keep_it_too(fresh: Cluster) -> None:
    run(BIN / "shard-manager", "objects", "distribute", "--partitions", 2, "--without-citus", "--store", fresh.store)
    fresh.boot(lease=T)
    with fresh.files("fail-c"):
        fail_alarm(fresh, "c")
        fresh.says(CAUSE, "status")
    fresh.owner.change("c", delete=True)
    assert fresh.sql("SELECT key FROM results") == []
    check_each_sort_after_its_process_is_gone(fresh)


@pytest.mark.slow
def test_v5_after_a_move_status_has_the_cause_and_names_the_process_that_ran_it(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    with shared.files(f"fail-{key}"):
        fail_alarm(shared, key)
        app.run(key, start("single", key))
        shared.fails(key)
    shared.move()

    def named() -> int:
        advice = [it["advice"] for it in shared.report("status")["problems"]]
        return sum(it.startswith(f"it ran on {app.name}, not here") and f"{CAUSE}. Fix" in it for it in advice)

    wait_for("the next owner to show both", lambda: named() == 2, 0.1)
    with shared.holding(key):
        shared.admin("objects", "retry", "counter", key)
        shared.owner.logs("alarm", key)
        assert failed(shared, "alarm", key)["process"] == app.name
    shared.alarm_ends(key)
    output(objects(shared, "delete", "room", key))
    shared.shows()


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_v5_a_message_names_its_receiver_also_if_that_crashes(fresh: Cluster) -> None:
    fresh.boot(lease=2 * T)
    fresh.admin("undrain", fresh.add_spare().name)
    for app in (fresh.owner, fresh.spare):
        app.holds(SHARDS // 2)
    sender, receiver = fresh.key(min(fresh.spare.held())), fresh.key(min(fresh.owner.held()))
    with fresh.files("fail-a"):
        fresh.spare.run(sender, tell(receiver, ["crash", "a"], ["fail", "a"]))
        evidence = failed(fresh, "messages", sender)
        assert (evidence["process"], SOURCE in evidence["traceback"]) == (fresh.owner.name, True)
        with fresh.files("crash-a"):
            wait_for("the crash", lambda: fresh.waiting(sender, "error LIKE '%may have run%'"))
            kill_last(fresh, fresh.spare)
    evidence = failed(fresh, "messages", sender)
    assert (evidence["process"], evidence["traceback"]) == (fresh.owner.name, None)


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_v5_an_attempt_that_times_out_or_crashes_has_evidence(fresh: Cluster) -> None:
    app = fresh.boot(lease=T)
    with fresh.holding("slow", "cut"):
        app.begin_task("slow", "hasty")
        timeout = failed(fresh, "tasks", "slow")
        app.begin_task("cut")
        fresh.kill_with_children(app)
        fresh.replace_owner().logs("attempt", "cut")
        for evidence, error in ((timeout, "Timeout"), (failed(fresh, "tasks", "cut"), "Crashed")):
            assert (evidence["error"].split(":")[0], evidence["process"], evidence["attempt"]) == (error, app.name, 1)


@pytest.mark.slow
@pytest.mark.only("rust", "sqlite")  # The holder runs the same code.
def test_v5_an_alarm_that_keeps_ending_processes_names_the_last(fresh: Cluster) -> None:
    app = fresh.boot(lease=T)
    with fresh.holding("a"):
        app.change("a", alarm=now_ms())
        for _ in range(2):
            app.logs("alarm", "a")
            app.kill()
            app = fresh.replace_owner()
        app.logs("alarm", "a")
        kill_last(fresh, app)
    evidence = failed(fresh, "alarm", "a")
    assert (evidence["error"].split(":")[0], evidence["process"]) == ("Crashed", app.name)


@pytest.mark.slow
@pytest.mark.only("python")
def test_v5_a_later_failure_or_alarm_inherits_no_evidence_and_a_deletion_removes_it(shared: Cluster) -> None:
    app, (paused, renewed) = shared.owner, (keys := (shared.key(), shared.key()))
    for key in keys:
        with shared.files(f"fail-{key}"):
            fail_alarm(shared, key)
            failed(shared, "alarm", key)
    with shared.files(f"fail-{paused}"):
        app.run(paused, start("single", paused))
        shared.fails(paused)
    # So 0.1.4 stores failures.
    shared.sql("UPDATE messages SET error = 'Error: later' WHERE key = $1", paused)
    shared.sql("UPDATE objects SET alarm_retry_at = (SELECT max(retry_at) FROM messages) WHERE key = $1", paused)
    app.change(renewed, alarm=now_ms() + HOUR_MS)

    [task] = report(shared, "show", "room", paused)["tasks"]["items"]
    assert (task["error"], task["evidence"]) == ("Error: later", None)
    for key in keys:
        shown = report(shared, "show", "counter", key)
        assert (shown["alarm"]["evidence"], shown["results"], CAUSE in stored(shared, key)) == (None, 0, True)
        app.change(key, delete=True)
        assert CAUSE not in stored(shared, key)
    app.run(paused, ["delete"])
    shared.shows()


@pytest.mark.only("sqlite")
def test_v5_no_traceback_reaches_a_caller_or_the_outcome_of_a_call(shared: Cluster) -> None:
    key = shared.key()
    with shared.files(f"fail-{key}"):
        response = shared.spare.call(key, "run", [["fail", key]], once="once")
    assert "planned failure" in stored(shared, key)
    assert SOURCE not in response.text + shared.spare.last_error() + stored(shared, key)
