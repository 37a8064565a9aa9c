"""Operators see tasks, retry them and drop them (J8)."""

from typing import Any

import pytest

from system.objects.cluster import HOUR_MS, Cluster, now_ms, start, timer
from system.objects.test_operators import FAILED, USAGE, objects, report
from system.objects.test_tasks import LIMIT, ended_by
from testbed.commands import output
from testbed.waiting import wait_for


def tasks(cluster: Cluster, key: str) -> list[dict[str, Any]]:
    return report(cluster, "show", "room", key)["tasks"]["items"]


def fail(cluster: Cluster, *keys: str) -> None:
    """Gives each room a task `single` that has no try left."""
    with cluster.files("fail-failed"):
        for key in keys:
            cluster.owner.run(key, start("single", "failed"))
        for key in keys:
            cluster.fails(key)


@pytest.mark.slow
@pytest.mark.only("python")
def test_j8_show_has_running_and_waiting_tasks_apart_from_timers_and_drop_stops_them(shared: Cluster) -> None:
    app, key, began, names = shared.owner, shared.key(), now_ms(), [f"shown-{it}" for it in range(LIMIT + 1)]
    with shared.holding(*names):
        app.run(key, timer(key, after=HOUR_MS), *(start("narrow", it) for it in names))
        app.logs("attempt", key, LIMIT)
        first, *_, last = sorted(tasks(shared, key), key=lambda it: it["state"])
        assert (first["state"], first["attempt"], first["process"]) == ("running", 1, app.name)
        assert (last["state"], last["attempt"], last["process"]) == ("waiting", 0, None)
        assert (first["task"], first["value"]) == ("narrow", [first["name"]])
        assert abs(first["since_ms"] - began) < HOUR_MS
        text = output(objects(shared, "show", "room", key))
        line = f"id {first['id']}: narrow, name {first['name']}, running on {app.name} since"
        assert all(it in text for it in ("timers (1)", f"tasks ({LIMIT + 1})", line, "waiting, due")), text

        output(objects(shared, "drop", "room", key, "--message", first["id"]))
        app.logs("signalled", key)
        app.logs("attempt", key, LIMIT + 1)
        assert output(objects(shared, "drop", "room", key, "--task", "narrow")) == f"tasks room.narrow dropped: {LIMIT}\n"
        app.logs("signalled", key, LIMIT + 1)
    assert (shared.waiting(key), set(shared.notes(key))) == (1, {"begun 1"})


@pytest.mark.slow
@pytest.mark.only("python")
def test_j8_retry_takes_one_failed_task_by_its_id_and_no_timer_that_has_not_failed(shared: Cluster) -> None:
    fail(shared, key := shared.key())
    shared.owner.run(key, timer(key, after=HOUR_MS))
    [task], [healthy] = tasks(shared, key), report(shared, "show", "room", key)["timers"]["items"]
    assert objects(shared, "retry", "room", key, "--message", healthy["id"]).returncode == FAILED
    output(objects(shared, "drop", "room", key, "--message", healthy["id"]))
    output(objects(shared, "retry", "room", key, "--message", task["id"]))
    assert shared.final_notes(key) == ended_by(2)
    shared.shows()


@pytest.mark.slow
def test_j3_a_failed_task_stays_and_status_names_it_also_after_a_move_until_it_is_retried(shared: Cluster) -> None:
    fail(shared, key := shared.key())
    shared.shows(("task failed", key))
    [task] = tasks(shared, key)
    assert (task["state"], task["used_tries"], "planned failure" in task["error"]) == ("failed", 1, True)
    status = shared.says(f'task failed: room "{key}" on {shared.move().name}', "status")
    assert (status.returncode, task["id"] in status.stdout) == (FAILED, True), status.stdout
    shared.admin("objects", "retry", "room", key)
    assert shared.final_notes(key) == ended_by(2)
    shared.shows()


@pytest.mark.slow
@pytest.mark.only("python")
def test_j8_a_retried_task_that_waits_for_a_slot_is_no_problem(shared: Cluster) -> None:
    app, key, other, names = shared.owner, shared.key(), shared.key(), [f"ahead-{it}" for it in range(LIMIT)]
    with shared.files("fail-failed"):
        app.run(key, start("narrow", "failed"))
        shared.shows(("task failed", key))
    with shared.holding(*names):
        app.run(other, *(start("narrow", it) for it in names))
        app.logs("attempt", other, LIMIT)
        shared.admin("objects", "retry", "room", key)
        # Its report shows that the owner has looked again.
        fail(shared, later := shared.key())
        shared.shows(("task failed", later))
    shared.admin("objects", "retry", "room", later)
    assert shared.final_notes(key) == shared.final_notes(later) == ended_by(2)
    shared.delivers(other)
    shared.shows()


@pytest.mark.only("node")
def test_j8_status_names_a_failing_task_until_its_object_is_deleted(shared: Cluster) -> None:
    key = shared.key()
    with shared.files(f"fail-{key}"):
        shared.owner.begin_task(key, "patient")
        shared.shows(("task failing", key))
        assert objects(shared, "drop", "room", "--task", "patient").returncode == FAILED
        output(objects(shared, "delete", "room", key))
        shared.shows()
    assert (shared.final_notes(key), shared.room(key)) == ([], None)


@pytest.mark.slow
@pytest.mark.only("rust")  # The holder runs the same code.
def test_j8_one_command_retries_or_drops_all_failed_tasks_of_a_definition(shared: Cluster) -> None:
    # More than the command reads at a time.
    running, keys = shared.key(), [shared.key(it % 2) for it in range(70)]
    fail(shared, *keys)
    assert objects(shared, "retry", "room", "--task", "patient").returncode == FAILED
    assert output(objects(shared, "retry", "room", "--task", "single")) == "the task room.single is retried\n"
    assert [shared.final_notes(key) for key in keys] == [ended_by(2)] * len(keys)

    fail(shared, *keys)
    with shared.holding(running):
        shared.owner.begin_task(running)
        selections = ([keys[0]], [], [], ["--all"])
        assert [report(shared, "drop", "room", *it, "--task", "single")["dropped"] for it in selections] == [1, 69, 0, 1]
        shared.owner.logs("signalled", running)
    assert {shared.final_notes(key)[-1] for key in (running, *keys)} == {"begun 1"}
    shared.shows()


@pytest.mark.only("rust", "sqlite")
def test_j8_a_wrong_command_is_refused_and_its_flag_is_named(shared: Cluster) -> None:
    for words, named in (
        ("drop room --task no/name", "--task"),
        ("drop room a --task single --all", "--all"),
        ("drop room --alarm", "KEY"),
        ("retry room --task no/name", "--task"),
        ("retry room a --task single", "--task"),
        ("migrate no/kind", "kind"),
        ("migrate room --concurrency 0", "--concurrency"),
    ):
        refused = objects(shared, *words.split())
        assert (refused.returncode, named in refused.stderr) == (USAGE, True), refused


@pytest.mark.slow
@pytest.mark.only("python")
def test_j8_dropping_all_tasks_begins_none_that_waits(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    with shared.holding(*(names := [f"dropped-{it}" for it in range(500)])):
        app.run(key, *(start("narrow", it) for it in names))
        wait_for("the first attempts", lambda: app.events("attempt").count(key) == LIMIT)
        assert report(shared, "drop", "room", "--task", "narrow", "--all")["dropped"] == 500
    assert shared.final_notes(key) == ["begun 1"] * LIMIT


@pytest.mark.only("python")
def test_j8_a_task_for_the_year_9999_shows_as_waiting(shared: Cluster) -> None:
    key, last_day_ms = shared.key(), 253_402_214_400_000
    shared.owner.run(key, timer(key, at=last_day_ms))
    # The steps cannot delay a task, whose row differs from a timer's only in this.
    shared.sql("UPDATE messages SET method = 'task:single' WHERE key = $1", key)
    assert [(it["state"], it["next_ms"]) for it in tasks(shared, key)] == [("waiting", last_day_ms)]
    shared.owner.run(key, ["delete"])


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_j8_retry_with_running_replaces_an_attempt_in_any_process_and_uses_no_try(shared: Cluster) -> None:
    former, key = shared.owner, shared.key()
    with shared.holding(key):
        former.begin_task(key)
        owner = shared.move()
        refused = objects(shared, "retry", "room", key)
        assert (refused.returncode, "add --running" in refused.stderr) == (USAGE, True)
        wait_for("the owner to know the attempt", lambda: not objects(shared, "retry", "room", key, "--running").returncode)
        former.logs("signalled", key)
        owner.logs("attempt", key)
    assert shared.final_notes(key) == ended_by(2)
    assert objects(shared, "retry", "room", key, "--running").returncode == FAILED
