"""Turns (K3, K9), their commits (K4) and their results (K6)."""

import resource

import pytest

from system.objects.cluster import HOUR_MS, Cluster, Row, now_ms
from testbed.calls import answer, send
from testbed.clusters.local import G, T
from testbed.waiting import wait_for

MAX_WAITING = 1024


def test_k3_turns_of_a_key_run_one_at_a_time_in_order_of_arrival(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    with shared.holding(key):
        turns = [app.begin(key, key, add=1), *(app.enqueue(key, add=1) for _ in range(7))]
    assert [answer(it).value["n"] for it in turns] == [1, 2, 3, 4, 5, 6, 7, 8]
    assert shared.row(key) == Row(8, 8)


@pytest.mark.slow
def test_k3_the_queue_of_a_key_is_bounded(fresh: Cluster) -> None:
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    app = fresh.boot()
    with fresh.holding("a"):
        turns = [app.begin("a", "a", add=1)]
        for waiting in range(64, MAX_WAITING + 1, 64):  # in steps that fit the listener's backlog
            turns += [app.send("turn", "a") for _ in range(64)]
            app.reports("waiting_turns", waiting)
        assert app.turn("a", add=1).error == (429, "OVERLOADED")
        assert app.change("b", add=1) == 1
    assert {answer(it).value["n"] for it in turns} == {1}
    assert app.change("a", add=1) == 2


def test_k3_a_turn_holds_no_database_connection(shared: Cluster) -> None:
    app, keys = shared.owner, [shared.key() for _ in range(12)]
    with shared.holding(*keys):
        turns = [app.begin(key, key, add=1) for key in keys]
        assert app.change(shared.key(), add=1) == 1
    assert {answer(it).value["n"] for it in turns} == {1}


def test_k3_a_hand_over_refuses_waiting_turns_and_lets_the_running_one_commit(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    with shared.holding(key):
        running, waiting = app.begin(key, key, add=1), app.enqueue(key, add=10)
        shared.begin_move()
        assert answer(waiting).is_not_mine
        assert 0 not in shared.spare.held()
    assert answer(running).value["n"] == 1
    assert shared.finish_move().n(key) == 1


def test_k3_the_gateway_repeats_a_waiting_turn_at_the_next_owner(shared: Cluster) -> None:
    app, key, gateway = shared.owner, shared.key(), shared.gateway(key="header:Leasehold-Key")
    with shared.holding(key):
        running = app.begin(key, key, add=1)
        waiting = send(gateway, "POST /turn", {"key": key, "add": 10}, Leasehold_Key=key)
        app.reports("waiting_turns", 1)
        shared.begin_move()
        app.reports("waiting_turns", 0)
    assert [answer(it).value["n"] for it in (running, waiting)] == [1, 11]
    assert shared.finish_move().n(key) == 11


@pytest.mark.slow
def test_k3_a_turn_that_outlasts_its_share_of_the_grace_never_commits(fresh: Cluster) -> None:
    app = fresh.boot(grace=G)
    fresh.add_spare()
    with fresh.holding("a"):
        running = app.begin("a", "a", add=1)
        fresh.move()
    response = answer(running)
    assert response.error == (504, "OUTCOME_UNKNOWN")
    assert "Leasehold-Shard" not in response.headers
    assert fresh.move().change("a", add=10) == 10
    assert fresh.row("a") == Row(10, 1)


@pytest.mark.only("postgres")
def test_k3_a_hand_over_waits_for_a_commit_under_way(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    fault = shared.relay.plan("delay", "marked")
    running = app.send("turn", key, add=1, text="marked")
    fault.wait()
    waiting = app.enqueue(key, add=10)
    shared.begin_move()
    assert answer(waiting).is_not_mine
    fault.resume.set()
    assert answer(running).value["n"] == 1
    assert shared.finish_move().n(key) == 1


def test_k4_case_89_a_block_that_fails_changes_neither_memory_nor_row(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    app.change(key, add=1)
    for steps in ({"add": 10, "alarm": now_ms() + HOUR_MS}, {"delete": True}):
        assert app.turn(key, once="r", fail=True, **steps).status == 418
        assert (app.n(key), shared.row(key)) == (1, Row(1, 1))
    assert app.turn(key, add=1, once="r").value == {"n": 2, "alarm": None, "padding": ""}
    assert shared.row(key) == Row(2, 2)


def test_k4_an_unchanged_object_writes_nothing(shared: Cluster) -> None:
    app, absent, foreign = shared.owner, shared.key(), shared.key()
    shared.insert(foreign, '{ "text": "\\u0041",  "n": 3 }')
    assert app.n(absent) == 0
    with shared.writers_blocked():
        assert [app.change(absent), app.change(foreign, text="A")] == [0, 3]
    assert (shared.row(absent), shared.row(foreign)) == (None, Row(3, 1))


def test_k4_reads_see_only_committed_state_and_get_a_copy(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    app.change(key, add=1)
    with shared.holding(key):
        running = app.begin(key, key, add=1)
        assert {app.n(key) for _ in range(30)} == {1}
    assert answer(running).value["n"] == app.n(key) == app.change(key) == 2
    assert shared.row(key) == Row(2, 2)


@pytest.mark.only("postgres")
def test_k4_state_alarm_and_result_are_one_transaction(shared: Cluster) -> None:
    key, alarm = shared.key(), now_ms() + HOUR_MS
    shared.owner.change(key, add=1, alarm=alarm, once="r")
    assert shared.row(key) == Row(1, 1, alarm)
    assert shared.sql("SELECT o.xmin = r.xmin FROM objects o JOIN results r USING (key) WHERE key = $1", key) == [
        (True,)
    ]


def test_k4_memory_follows_a_commit_whose_caller_has_left(shared: Cluster) -> None:
    app, key, other = shared.owner, shared.key(), shared.key()
    app.change(key, add=1)
    with shared.writers_blocked():
        abandoned, waiting = app.begin(key, key, add=1), app.enqueue(key, add=10)
        abandoned.close()
        # These requests let the application notice that the caller has left.
        assert {app.n(other) for _ in range(10)} == {0}
    assert answer(waiting).value["n"] == shared.row(key).n == 12


def test_k6_a_result_is_kept_through_moves_and_deletion(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    turns = [app.send("turn", key, add=1, once="r") for _ in range(5)]
    assert {answer(it).value["n"] for it in turns} == {1}
    assert app.change(key, add=1, once="another") == 2
    assert app.change(shared.key(), add=7, once="r") == 7
    assert shared.move().change(key, add=1, once="r") == 1
    assert shared.row(key) == Row(2, 2)
    shared.owner.change(key, delete=True)
    assert shared.owner.change(key, add=5, once="r") == 1
    assert shared.row(key) is None


def test_k6_an_unchanged_or_deleting_turn_stores_its_result(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    assert app.change(key, once="look") == 0
    app.change(key, add=1)
    app.change(key, delete=True, once="delete")
    app.change(key, add=5)
    app.change(key, delete=True, once="delete")
    assert (app.change(key, once="look"), app.n(key), shared.row(key).n) == (0, 5, 5)


@pytest.mark.slow
def test_k6_a_result_survives_a_crash_and_is_removed_after_a_day(fresh: Cluster) -> None:
    app, began = fresh.boot(lease=T), now_ms()
    assert [app.change("a", add=1, once=it) for it in ("old", "new")] == [1, 2]
    [(expiry,)] = fresh.sql(f"SELECT {fresh.database.as_ms('min(expires_at)')} FROM results")
    assert began - 1000 <= expiry - 24 * HOUR_MS <= now_ms() + 1000
    app.kill()
    fresh.sql(f"UPDATE results SET expires_at = {fresh.database.time(began)} WHERE idempotency_key = 'old'")
    app = fresh.replace_owner()
    wait_for("the old result to go", lambda: fresh.sql("SELECT idempotency_key FROM results") == [("new",)])
    assert [app.change("a", add=1, once=it) for it in ("old", "new")] == [3, 2]


def test_k9_open_inside_a_turn_fails_at_once(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    for inner in (key, shared.key(0), shared.key(1)):
        assert app.turn(key, add=1, nested=inner).error == (500, "NESTED_TURN")
        assert (shared.row(key), shared.row(inner)) == (None, None)
    assert app.change(key, add=1) == 1
