"""Commits without an answer (K5), and a database that is away or slow."""

import time

import pytest

from system.objects.cluster import MIB, SHARDS, STORE_TIMEOUT, Cluster, Row, now_ms
from testbed.calls import answer
from testbed.clusters.local import T
from testbed.marks import slow
from testbed.priority import raise_priority
from testbed.stores.postgres_relay import Mode
from testbed.waiting import wait_for


@pytest.mark.only("postgres")
@pytest.mark.parametrize("mode", ["lose answer", "withhold", slow("delay")])
def test_k5_case_90_a_commit_without_an_answer_is_applied_once(shared: Cluster, mode: Mode) -> None:
    app, key = shared.owner, shared.key()
    app.change(key, add=1)
    fault = shared.relay.plan(mode, "marked")
    assert app.change(key, add=1, text="marked", once="r") == 2
    fault.resume.set()
    assert shared.relay.deliver(fault) == []
    assert app.change(key, add=1, once="r") == app.n(key) == 2
    assert shared.row(key) == Row(2, 2)


@pytest.mark.only("postgres")
def test_k5_a_late_commit_does_not_bring_a_deleted_object_back(shared: Cluster) -> None:
    app, key, fault = shared.owner, shared.key(), shared.relay.plan("withhold", "marked")
    assert app.change(key, add=1, text="marked") == 1
    app.change(key, delete=True)
    assert shared.relay.deliver(fault) == []
    assert (app.n(key), shared.row(key)) == (0, None)


@pytest.mark.only("postgres")
@pytest.mark.parametrize("mode", ["lose answer", "withhold"])
def test_k5_a_late_delete_does_not_remove_the_next_object(shared: Cluster, mode: Mode) -> None:
    app, key = shared.owner, shared.key()
    app.change(key, add=1)
    fault = shared.relay.plan(mode, key)
    app.change(key, delete=True)
    assert shared.row(key) is None
    assert app.change(key, add=5) == 5
    assert shared.relay.deliver(fault) == []
    assert app.n(key) == shared.row(key).n == 5


@pytest.mark.slow
@pytest.mark.only("postgres")
@pytest.mark.parametrize("lands", [True, False], ids=["lands", "too late"])
def test_k5_case_90_after_an_unknown_outcome_the_key_serves_nothing_until_it_is_resolved(
    fresh: Cluster, lands: bool
) -> None:
    app, key, other = fresh.boot(store_timeout=STORE_TIMEOUT), fresh.key(), fresh.key()
    assert app.change(key, add=1) == app.change(other, add=1) == 1
    with app.send("watch", key).getresponse() as states:
        fault = fresh.relay.plan("withhold", "marked", outage=True)
        response = app.turn(key, add=1, text="marked", once="r")
        assert response.error == (504, "OUTCOME_UNKNOWN")
        assert "Leasehold-Shard" not in response.headers
        assert app.metric("commits_total", outcome="unknown") == 1
        for pending in (app.send("read", key), app.send("turn", key)):
            assert answer(pending).error == (503, "STORE_UNAVAILABLE")
        assert app.n(other) == 1
        if lands:
            assert fresh.relay.deliver(fault) == []
        fresh.relay.away = False
        wait_for("the key to serve", lambda: app.read(key).status == 200)
        assert fresh.relay.deliver(fault) == []
        assert app.n(key) == fresh.row(key).n == (2 if lands else 1)
        assert app.change(key, add=1, once="r") == 2
        assert fresh.row(key) == Row(2, 2)
        assert b"2\n" in states


@pytest.mark.slow
@pytest.mark.only("postgres", "python", "node")
def test_k5_a_commit_whose_holder_dies_is_unknown_and_is_applied_once(fresh: Cluster) -> None:
    app, fault = fresh.boot(lease=T), fresh.relay.plan("lose answer", "marked", outage=True)
    pending = app.send("turn", "a", add=1, text="marked", once="r")
    fault.wait()
    fresh.adopt(*app.children()).kill()
    assert answer(pending).error == (504, "OUTCOME_UNKNOWN")
    fresh.relay.away = False
    wait_for("the key to serve", lambda: app.read("a").status == 200)
    assert app.n("a") == app.change("a", add=1, once="r") == 1
    app.change("a", alarm=now_ms())
    assert fresh.alarm_ends("a") == 2


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_while_the_database_is_away_reads_go_on_commits_fail_and_no_shard_moves(fresh: Cluster) -> None:
    app, keys = fresh.boot(lease=T, store_timeout=STORE_TIMEOUT), [fresh.key() for _ in range(20)]
    fresh.add_spare()
    fresh.admin("rebalance", "pause")
    fresh.admin("undrain", fresh.spare.name)
    assert {app.change(key, add=1) for key in ("read", *keys)} == {1}
    held = app.held()
    with fresh.holding("due"):
        app.change("due", alarm=now_ms())
        fresh.relay.go_away()
    load = app.read("not loaded")
    assert load.error == (503, "STORE_UNAVAILABLE")
    assert not load.is_not_mine
    assert f":{fresh.relay.port}" not in load.text
    errors = {answer(it).error for it in [app.send("turn", key, add=1) for key in keys]}
    # A commit may go out on a connection whose end was not noticed yet.
    assert errors <= {(503, "STORE_UNAVAILABLE"), (504, "OUTCOME_UNKNOWN")}
    assert app.turn("read", add=1).error == (503, "STORE_UNAVAILABLE")
    assert app.n("read") == app.change("read") == 1
    fresh.relay.away = False
    assert fresh.alarm_ends("due") == 1
    assert {app.change(key, add=10) for key in ("read", *keys)} == {11}
    assert app.held() == held


@pytest.mark.slow
def test_a_slow_store_fails_commits_by_their_deadline_and_delays_no_claim(fresh: Cluster) -> None:
    app = fresh.boot(lease=T, stall_timeout=T, store_timeout=T + 2)
    app.change("a", add=1)
    held = app.held()
    with fresh.writers_blocked():
        assert app.turn("a", add=1).error in {(503, "STORE_UNAVAILABLE"), (504, "OUTCOME_UNKNOWN")}
    assert app.change("a", add=10) == fresh.row("a").n
    assert app.held() == held


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_a_locked_row_fails_only_its_own_key(fresh: Cluster) -> None:
    app, locked, other = fresh.boot(store_timeout=3 * STORE_TIMEOUT), fresh.key(), fresh.key()
    app.change(locked, add=1)
    fresh.sql("BEGIN")
    fresh.sql("SELECT FROM objects FOR UPDATE")
    pending = app.begin(locked, locked, add=1)
    assert [app.change(other, add=1) for _ in range(3)] == [1, 2, 3]
    assert app.metric("turns_total", outcome="failed") == 0
    assert answer(pending).error == (503, "STORE_UNAVAILABLE")
    fresh.sql("ROLLBACK")
    assert app.change(locked, add=10) == 11


@pytest.mark.slow
def test_large_states_delay_no_claim_and_no_renewal(fresh: Cluster) -> None:
    app, keys = fresh.boot(lease=T, stall_timeout=T), [fresh.key(shard) for shard in range(SHARDS)]
    raise_priority(app.pid)  # An event loop that other programs keep from running would rightly lose its shards.
    held, until = app.held(), time.monotonic() + T + 1
    while time.monotonic() < until:
        turns = [app.send("turn", key, add=1, text="x", repeat=4 * MIB - 100) for key in keys]
        assert {answer(it).status for it in turns} == {200}
    assert app.held() == held


@pytest.mark.slow
@pytest.mark.only("postgres")
@pytest.mark.parametrize("is_loaded", [True, False], ids=["commit", "load"])
def test_k3_turns_that_have_waited_for_store_timeout_fail_with_the_request_before_them(
    fresh: Cluster, is_loaded: bool
) -> None:
    app = fresh.boot(store_timeout=STORE_TIMEOUT)
    app.change("a" if is_loaded else "b", add=1)
    fresh.relay.go_away()
    began = time.monotonic()
    errors = [answer(it).error for it in [app.send("turn", "a", add=1) for _ in range(12)]]
    assert time.monotonic() - began < 4 * STORE_TIMEOUT
    # A commit may go out on a connection whose end was not noticed yet.
    assert set(errors) <= {(503, "STORE_UNAVAILABLE"), (504, "OUTCOME_UNKNOWN")}
    fresh.relay.away = False
    assert app.change("a", add=10) == 10 + is_loaded


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_k3_an_outage_cuts_no_block_and_fails_no_turn_that_has_just_come(fresh: Cluster) -> None:
    app = fresh.boot(store_timeout=2 * STORE_TIMEOUT)
    app.change("a", add=1)
    with fresh.holding("late"):
        with fresh.holding("first"):
            first, early = app.begin("a", "first", add=100), app.enqueue("a", add=100, tag="early")
            fresh.relay.go_away()
            assert app.read("not loaded").error == (503, "STORE_UNAVAILABLE")
            assert app.read("a").status == 200
        time.sleep(STORE_TIMEOUT)
        late = app.enqueue("a", add=10, tag="late")
        assert {answer(it).error for it in (first, early)} == {(503, "STORE_UNAVAILABLE")}
        app.logs("begun", "late")
        fresh.relay.away = False
    assert (answer(late).value["n"], "early" in app.events("begun")) == (11, False)
