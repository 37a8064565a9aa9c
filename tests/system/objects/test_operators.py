"""Operators can see objects, delete them, and find what fails (U9)."""

import json
import subprocess
from typing import Any

import pytest

from system.objects.cluster import HOUR_MS, SHARDS, Cluster, Row, note, now_ms, tell, timer
from system.objects.front import Front
from system.objects.test_new_tables import tables
from testbed.calls import answer
from testbed.commands import attempt, output
from testbed.paths import BIN
from testbed.processes import Child
from testbed.waiting import PATIENCE, wait_for

FINE, FAILED, USAGE, NOBODY_ANSWERS, TRY_AGAIN, BAD_CONFIGURATION = 0, 1, 64, 69, 75, 78


def command(cluster: Cluster, words: tuple[object, ...], timeout: float) -> list[str]:
    where = ["--store", cluster.store, "--manager", cluster.manager_grpc, "--timeout", f"{timeout}s"]
    return [str(it) for it in (BIN / "shard-manager", "objects", *words, *where)]


def objects(cluster: Cluster, *words: object, timeout: float = PATIENCE / 2) -> subprocess.CompletedProcess[str]:
    return attempt(*command(cluster, words, timeout))


def begin(cluster: Cluster, *words: str) -> Child:
    return Child(cluster, "operator", command(cluster, words, PATIENCE))


def report(cluster: Cluster, *words: object) -> Any:
    return json.loads(objects(cluster, *words, "--json").stdout)


def stored(cluster: Cluster, key: str) -> str:
    """The text of every result and outcome of a key."""
    results = "SELECT CAST(result AS TEXT) FROM results WHERE key = $1"
    return str(cluster.sql(f"{results} UNION ALL SELECT CAST(outcome AS TEXT) FROM outcomes WHERE key = $1", key))


def fail_alarm(cluster: Cluster, key: str) -> None:
    """Sets an alarm that has failed so often that its next failure makes it wait for minutes."""
    with cluster.holding(key):
        cluster.owner.change(key, alarm=now_ms())
        cluster.owner.logs("alarm", key)
    wait_for("a failure", lambda: cluster.sql("SELECT alarm_failures FROM objects WHERE key = $1", key) != [(0,)])

    def pauses_for_long() -> bool:
        cluster.sql("UPDATE objects SET alarm_failures = 20 WHERE key = $1 AND alarm_failures < 20", key)
        return cluster.sql("SELECT alarm_failures FROM objects WHERE key = $1", key) == [(21,)]

    wait_for("a long pause", pauses_for_long, 0.1)


def test_u9_delete_removes_a_whole_object_and_no_cache_or_follower_keeps_it(shared: Cluster) -> None:
    app, key, other = shared.owner, shared.key(), shared.key()
    later = timer(key, ["add", 1], after=HOUR_MS)
    for it in (key, other):
        app.run(it, ["add", 7], ["text", 9], once="a")
    app.run(key, note("private"), ["add", 1], ["text", 9], ["alarm", now_ms() + HOUR_MS], later)
    watcher, follower = shared.spare.follow(key), shared.spare.follow(key, log="log")
    assert (watcher.line(), follower.take(1)) == ({"n": 8}, [(1, "private")])

    assert output(objects(shared, "delete", "room", key)) == f'room "{key}" is deleted\n'
    assert (watcher.line(), follower.line()) == ({"n": 0}, {"error": "OBJECT_DELETED"})
    assert (shared.room(key), shared.entries(key)) == (None, [])
    assert "xxx" not in stored(shared, key)
    assert "xxx" in stored(shared, other)
    shared.delivers(key)
    assert report(shared, "delete", "room", key)["found"] is False
    assert app.call(key, "run", [["add", 7], ["text", 9]], once="a").error == (410, "RESULT_ERASED")
    assert app.run(key, ["add", 2], note("new"), once="b") == [2, 1]


def test_u9_delete_tells_watchers_and_erases_the_results_of_blocks(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    assert app.change(key, add=5, once="a") == 5
    with app.send("watch", key).getresponse() as states:
        assert states.readline() == b"5\n"
        output(objects(shared, "delete", "counter", key))
        assert states.readline() == b"0\n"
    assert app.turn(key, add=5, once="a").error == (410, "RESULT_ERASED")
    assert (app.n(key), app.change(key, add=1, once="b"), shared.row(key)) == (0, 1, Row(1, 1))


@pytest.mark.slow
def test_u9_delete_needs_neither_a_state_that_can_be_decoded_nor_a_declared_kind(shared: Cluster) -> None:
    damaged, retired = shared.key(), shared.key()
    shared.insert(damaged, '{"n": "no number"}')
    shared.insert(retired, '{"n": 1}')
    shared.sql("UPDATE objects SET kind = 'retired' WHERE key = $1", retired)
    assert shared.owner.turn(damaged).error == (500, "INVALID_STATE")
    assert [report(shared, "delete", *it)["found"] for it in (("counter", damaged), ("retired", retired))] == [True] * 2
    assert (shared.owner.change(damaged, add=1), shared.row(retired, "retired")) == (1, None)


@pytest.mark.slow
def test_u9_delete_waits_for_the_turn_and_one_that_gives_up_never_runs(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    with shared.holding(key):
        running = app.begin(key, key, add=1)
        refused = objects(shared, "delete", "counter", key, timeout=4)
        assert (refused.returncode, "is not deleted" in refused.stderr) == (NOBODY_ANSWERS, True), refused.stderr
    assert (answer(running).value["n"], app.change(key, add=1)) == (1, 2)
    with shared.holding(tag := f"{key}-again"):
        running = app.begin(key, tag, add=1)
        deletion = begin(shared, "delete", "counter", key)
        app.reports("waiting_turns", 1)
        behind = app.enqueue(key, add=10)
    assert (answer(running).value["n"], deletion.exit_code(), answer(behind).value["n"]) == (3, FINE, 10)


def test_u9_the_messages_of_a_deleted_object_still_arrive(shared: Cluster) -> None:
    sender, receiver = shared.key(), shared.key(1)
    with shared.busy(receiver):
        shared.owner.run(sender, ["add", 1], tell(receiver, note("sent")))
        output(objects(shared, "delete", "room", sender))
    shared.delivers(sender)
    assert shared.notes(receiver) == ["sent"]


@pytest.mark.slow
def test_u9_a_call_that_is_repeated_after_a_deletion_does_not_run_again(fresh: Cluster, front: Front) -> None:
    fresh.spare.run("a", ["add", 1])
    [request] = front.seen
    output(objects(fresh, "delete", "room", "a"))
    front.forward(request)
    assert fresh.room("a") is None


@pytest.mark.only("postgres")
def test_u9_an_erasure_that_arrives_late_keeps_the_results_of_later_turns(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    app.run(key, ["add", 1], once="a")
    fault = shared.relay.plan("withhold", "ObjectDeleted")
    output(objects(shared, "delete", "room", key))
    assert app.run(key, ["add", 5], once="b") == [5]
    assert shared.relay.deliver(fault) == []
    assert app.run(key, ["add", 5], once="b") == [5]


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_u9_a_deletion_without_an_answer_is_reported_as_unknown_and_can_be_repeated(fresh: Cluster) -> None:
    app = fresh.boot(store_timeout=2)
    app.run("a", ["add", 1], ["text", 9], once="a")
    fault = fresh.relay.plan("withhold", "#erasure", outage=True)
    unknown = objects(fresh, "delete", "room", "a")
    assert (unknown.returncode, "may have been deleted" in unknown.stderr) == (TRY_AGAIN, True), unknown.stderr
    fresh.relay.away = False
    wait_for("the repeat", lambda: objects(fresh, "delete", "room", "a").returncode == FINE)
    assert (fresh.relay.deliver(fault), app.open("a", ["add", 0]).value) == ([], [0])
    assert "xxx" not in stored(fresh, "a")


@pytest.mark.slow
@pytest.mark.only("rust")  # It reads only the database.
def test_u9_list_pages_by_key_and_needs_no_manager_and_makes_no_table(fresh: Cluster, store: str) -> None:
    app, keys = fresh.boot(), ["a%", "a%b", "a_", "ab", "b\x1b[2J\n", "é"]
    for key in keys:
        app.change(key, add=1, once="a")
    answer(app.send("blob", "z", bytes=[0, 255]))
    assert "objects secret" in report(fresh, "show", "counter", "ab")["turn_unknown"]
    fresh.manager_grpc, running = "127.0.0.1:1", fresh.manager_grpc
    app.kill()

    def listed(*words: object) -> tuple[list[str], str | None]:
        page = report(fresh, "list", "counter", *words)
        return [it["key"] for it in page["objects"]], page["next"]

    assert report(fresh, "list")["kinds"] == [{"kind": "blob", "objects": 1}, {"kind": "counter", "objects": 6}]
    assert listed("--limit", 4) == (keys[:4], "ab")
    assert listed("--limit", 2, "--after", "ab") == (keys[4:], None)
    assert listed("--prefix", "a%") == (keys[:2], None)
    assert listed("--prefix", "a", "--after", "a%b") == (keys[2:4], None)
    assert r'"b\u{1b}[2J\n"' in output(objects(fresh, "list", "counter"))
    shown = report(fresh, "show", "counter", "ab")
    assert (shown["state"]["value"]["n"], shown["results"], shown["owner"]) == (1, 1, None)
    assert fresh.manager_grpc in shown["owner_unknown"]
    assert report(fresh, "show", "blob", "z")["state"] == {"hex": "00ff", "bytes": 2}
    assert objects(fresh, "delete", "counter", "ab", timeout=1).returncode == NOBODY_ANSWERS
    assert tables(fresh, store) == set()
    fresh.manager_grpc = running


@pytest.mark.only("rust")
def test_u9_a_wrong_store_namespace_or_name_is_refused_and_nothing_is_made(fresh: Cluster, store: str) -> None:
    fresh.cluster(SHARDS)
    for words in (["list"], ["show", "room", "a"], ["delete", "room", "a"]):
        assert objects(fresh, *words).returncode == BAD_CONFIGURATION
    if store == "postgres":
        assert fresh.sql("SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'leasehold%'") == [(0,)]
    else:
        missing = fresh.folder / "missing.db"
        assert fresh.run("objects", "list", "--store", f"sqlite:{missing}").returncode == BAD_CONFIGURATION
        assert (missing.exists(), fresh.sql("SELECT count(*) FROM sqlite_schema")) == (False, [(0,)])
    fresh.app().holds(SHARDS)
    refused = objects(fresh, "delete", "room", "a", "--namespace", "other")
    assert (refused.returncode, "but leasehold" in refused.stderr) == (BAD_CONFIGURATION, True)
    for words in (["list", "no kind"], ["show", "room", ""], ["drop", "room", "a"], ["list", "--limit", 0]):
        assert objects(fresh, *words).returncode == USAGE
    assert objects(fresh, "show", "room", "a").returncode == FAILED


@pytest.mark.slow
def test_u9_show_has_the_state_entries_timers_messages_owner_and_running_turn(shared: Cluster) -> None:
    app, key, receiver, due = shared.owner, shared.key(), shared.key(1), now_ms() + HOUR_MS
    app.run(key, ["add", 2**53 - 1], *map(note, "abc"), ["put", "map", "log", "k\x9b", "x" * 2000], once="a")
    output(attempt(BIN / "shard-manager", "objects", "secret", "--store", shared.store))
    with shared.busy(receiver), shared.holding(key):
        app.run(key, ["alarm", due], timer(key, at=due, name="later"), tell(receiver, note(1)))
        running = app.begin_call(key, "run_async", [["hold", key]])
        app.logs("begun", key)
        behind = shared.enqueue(key)
        wait_for("the turn", lambda: (report(shared, "show", "room", key)["turn"] or {}).get("waiting") == 1, 0.2)
        shown, text = report(shared, "show", "room", key, "--limit", 2), output(objects(shared, "show", "room", key))
        ids = {str(it) for (it,) in shared.sql("SELECT id FROM messages WHERE key = $1", key)}
    assert {answer(running).status, answer(behind).status} == {200}

    assert (shown["state"]["value"], shown["version"], shown["results"]) == ({"n": 2**53 - 1}, 2, 1)
    assert (shown["owner"]["name"], shown["turn"]["method"], shown["alarm"]["at_ms"]) == (app.name, "run_async", due)
    log, mapped = shown["entries"]
    assert (log["count"], [(it["number"], it["value"]) for it in log["items"]]) == (3, [(2, "b"), (3, "c")])
    assert mapped["items"] == [{"key": "k\x9b", "bytes": 2002, "start": '"' + "x" * 999}]
    [later], [message] = shown["timers"]["items"], shown["messages"]["items"]
    assert (later["name"], later["due_ms"], message["key"], message["value"]) == ("later", due, receiver, [[note(1)]])
    assert {later["id"], message["id"]} == ids
    assert all(it in text for it in (*ids, app.name, "the method run_async has run", r'"k\u{9b}"')), text
    wait_for("the end of the turn", lambda: report(shared, "show", "room", key)["turn"] is None, 0.2)


@pytest.mark.slow
def test_u9_a_dropped_message_never_runs_and_the_next_of_its_pair_goes_at_once(shared: Cluster) -> None:
    sender, receiver = shared.key(), shared.key(1)
    with shared.files(f"fail-{sender}"):
        shared.owner.run(sender, tell(receiver, note(1), ["fail", sender]), tell(receiver, note(2)))
        shared.shows(("message failing", sender))
        failing = report(shared, "show", "room", sender)["messages"]["items"][0]
        assert "planned failure" in failing["error"]
        assert objects(shared, "drop", "room", receiver, "--message", failing["id"]).returncode == FAILED
        output(objects(shared, "drop", "room", sender, "--message", failing["id"]))
        wait_for("the next message", lambda: not shared.waiting(sender), patience=20)
        shared.shows()
    assert shared.notes(receiver) == [2]
    assert objects(shared, "drop", "room", sender, "--message", failing["id"]).returncode == FAILED


@pytest.mark.slow
def test_u9_a_failing_alarm_shows_by_its_key_also_after_a_move_and_can_be_retried_or_dropped(shared: Cluster) -> None:
    retried, dropped = shared.key(), shared.key(1)
    with shared.files(f"fail-{dropped}"):
        with shared.files(f"fail-{retried}"):
            for key in (retried, dropped):
                fail_alarm(shared, key)
            shared.shows(("alarm failing", retried), ("alarm failing", dropped))
            shared.says("or more in a row: ", "status")
            app = shared.move()
            named = lambda: [it["executor"] for it in shared.report("status")["problems"]]
            wait_for("the next owner to show both", lambda: named() == [app.name] * 2, 0.1)
        shared.admin("objects", "retry", "counter", retried)
        assert shared.alarm_ends(retried) == 1
        assert app.turn(dropped).value["alarm"]
        output(objects(shared, "drop", "counter", dropped, "--alarm"))
        shared.shows()
    assert (app.turn(dropped).value["alarm"], shared.row(dropped)) == (None, Row(0, 2))
    assert objects(shared, "drop", "counter", dropped, "--alarm").returncode == FAILED


@pytest.mark.slow
@pytest.mark.only("rust")  # The holder runs the same code.
def test_u9_dropping_a_stopped_alarm_ends_its_problem_and_lets_the_next_alarm_run(fresh: Cluster) -> None:
    app, key = fresh.boot(), fresh.key()
    fresh.add_spare()
    fresh.alarms_pass()
    app.change(key, alarm=now_ms() + HOUR_MS)
    fresh.sql(
        "INSERT INTO crash_marks SELECT namespace, 'alarm', kind, shard, key, 4, alarm_at FROM objects WHERE key = $1",
        key,
    )
    app = fresh.move()
    fresh.shows(("alarm stopped", key))
    output(objects(fresh, "drop", "counter", key, "--alarm"))
    fresh.shows()
    app.change(key, alarm=now_ms())
    assert fresh.alarm_ends(key) == 1


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_u9_a_stuck_turn_shows_in_status_and_the_leaders_metric_until_it_ends(fresh: Cluster) -> None:
    app, key = fresh.boot(), 'a "key"'
    series = 'leasehold_problems{sort="turn stuck",kind="counter"} 1'
    with fresh.holding("stuck"):
        began, running = now_ms(), app.begin(key, "stuck")
        wait_for("the problem", lambda: fresh.problems() == [("turn stuck", key)], 0.5)
        assert now_ms() - began >= 30_000
        wait_for("the metric", lambda: series in fresh.page("manager", "/metrics"), 0.2)
    assert answer(running).status == 200
    fresh.shows()
    wait_for("the metric to end", lambda: "leasehold_problems{" not in fresh.page("manager", "/metrics"), 0.2)


@pytest.mark.slow
@pytest.mark.only("postgres", "rust", "python")
def test_u9_status_names_a_database_that_stays_away_also_while_nothing_is_written(fresh: Cluster) -> None:
    fresh.store = fresh.store.replace("test@", "test:hunter2@")
    fresh.boot()
    began = now_ms()
    fresh.relay.go_away()
    wait_for("the problem", lambda: fresh.report("status")["problems"], 0.5)
    assert now_ms() - began >= 10_000
    status = fresh.run("status")
    assert (status.returncode, "objects database failing" in status.stdout) == (FAILED, True)
    assert "hunter2" not in status.stdout + objects(fresh, "list").stderr
    fresh.relay.away = False
    wait_for("its end", lambda: fresh.run("status").returncode == FINE, 0.2)
