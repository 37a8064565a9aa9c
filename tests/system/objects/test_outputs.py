"""The output of the task `talker`, which tasks.py describes, through moves and faults."""

import signal

import pytest

from system.objects.cluster import STORE_TIMEOUT, App, Cluster, Follower, start
from system.objects.test_tasks import LEASE, ended_by
from testbed.waiting import wait_for

# What follows an attempt's first item.
REST = [*range(3000), "succeeded"]


def take(reader: Follower, count: int) -> list[object]:
    return [it[{"item": "value", "restart": "type", "end": "status"}[it["type"]]] for _, it in reader.take(count)]


def begin(owner: App, reads: App, key: str) -> Follower:
    owner.begin_task(key, "talker")
    reader = reads.follow(key, output=key)
    assert take(reader, 1) == ["begun 1"]
    return reader


def test_j13_case_105_a_reader_gets_each_item_once_through_a_move_and_at_any_process(shared: Cluster) -> None:
    key = shared.key()
    with shared.holding(key):
        reader = begin(shared.owner, shared.spare, key)
        shared.move()
    seen = take(reader, 1)
    for app in [shared.owner, shared.spare] * 3:
        reader = app.follow(key, output=key, after=reader.cursor)
        seen += take(reader, 500)
    assert (seen, reader.response.read(), shared.final_notes(key)) == (REST, b"", ended_by(1))


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_j13_after_a_kill_a_worker_is_told_that_the_task_begins_anew(fresh: Cluster) -> None:
    app = fresh.boot(lease=LEASE)
    with fresh.worker() as worker:
        with fresh.holding("a"):
            reader = begin(app, worker, "a")
            fresh.kill_with_children(app)
        app = fresh.app()
        assert take(reader, 2 + len(REST)) == ["restart", "begun 2", *REST]
    assert app.metric("task_runs_total", task="talker", outcome="crashed") == 1


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_j13_a_reader_is_told_of_a_cancel_a_failure_and_a_retry(shared: Cluster) -> None:
    cancelled, key = shared.key(), shared.key()
    with shared.holding(cancelled):
        reader = begin(shared.owner, shared.spare, cancelled)
        shared.owner.run(cancelled, ["cancel", cancelled])
        assert take(reader, 1) == ["cancelled"]
    assert shared.spare.follow(key, output=key).line() == {"error": "NOT_FOUND"}
    with shared.files(f"fail-{key}"):
        reader = begin(shared.owner, shared.spare, key)
        [(_, end)] = reader.take(1)
    assert end["status"] == "failed" and end["failure"]["message"].startswith("planned failure")
    shared.admin("objects", "retry", "room", key, "--store", shared.store)
    shared.delivers(key)
    assert take(shared.spare.follow(key, output=key, after=reader.cursor), 3) == ["restart", "begun 2", 0]


@pytest.mark.only("postgres", "rust")  # The holder runs the same code.
@pytest.mark.parametrize("mode", ["lose answer", "withhold"])
def test_j13_items_whose_commit_has_no_answer_are_stored_once(shared: Cluster, mode: str) -> None:
    key = shared.key()
    with shared.holding(key):
        reader = begin(shared.owner, shared.spare, key)
        fault = shared.relay.plan(mode, f"-{1500:020}")
    assert (take(reader, len(REST)), shared.relay.deliver(fault)) == (REST, [])


@pytest.mark.slow
@pytest.mark.only("postgres", "node")
def test_j13_a_reader_and_its_task_outlast_an_outage_of_the_database(fresh: Cluster) -> None:
    app = fresh.boot(store_timeout=STORE_TIMEOUT)
    with fresh.holding("a"):
        reader = begin(app, app, "a")
        fresh.relay.go_away()
    fresh.says("objects database failing", "status")
    fresh.relay.away = False
    assert take(reader, len(REST)) == REST


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_j13_m7_a_reader_and_a_follower_that_asks_for_it_get_an_error_when_their_process_stops(fresh: Cluster) -> None:
    app, spare = fresh.boot(), fresh.add_spare()
    with fresh.holding("a"):
        reader, follower = begin(app, spare, "a"), spare.follow("a", log="log", fail_on_stop=True)
        follower.take(1)
        spare.signal(signal.SIGTERM)
        assert reader.line() == follower.line() == {"error": "UNREACHABLE"}
    assert take(app.follow("a", output="a", after=reader.cursor), len(REST)) == REST


@pytest.mark.slow
@pytest.mark.only("rust")
def test_j13_the_sweep_removes_the_rows_of_ended_outputs_and_keeps_those_of_running_tasks(fresh: Cluster) -> None:
    app = fresh.boot()
    with fresh.holding("running", "cancelled", "deleted"):
        for key in ("running", "cancelled", "deleted", "ended"):
            begin(app, app, key)
        app.run("cancelled", ["cancel", "cancelled"])
        app.run("deleted", ["delete"])
        app.run("kept", start("talker", "kept"))
        for key in ("ended", "kept"):
            fresh.delivers(key)
        long_ago, statuses = "0" if fresh.store.startswith("sqlite") else "'epoch'", "id LIKE 'output:%'"
        fresh.sql(f"UPDATE outcomes SET expires_at = {long_ago} WHERE {statuses}")
        for key, times in {"running": '"keep_ms":0', "cancelled": '"keep_ms":0', "ended": '"until":1'}.items():
            fresh.sql(f"""UPDATE outcomes SET outcome = '{{"name":"{key}",{times}}}' WHERE {statuses} AND key = '{key}'""")

        def keys(rows: str) -> set[str]:
            return {key for (key,) in fresh.sql(f"SELECT DISTINCT key FROM {rows}")}

        wait_for("the sweep", lambda: keys(f"outcomes WHERE {statuses}") == {"running", "kept"}, 1, patience=150)
        assert keys("entries WHERE name LIKE '#%'") == {"running", "kept"}
