"""The methods of a hot key share commits (M5)."""

import select

import pytest

from system.objects.cluster import MIB, Cluster, Row, note, tell
from testbed.calls import answer
from testbed.stores.postgres_relay import Mode
from testbed.waiting import wait_for

CALLS = 12


def commits(cluster: Cluster) -> float:
    return cluster.owner.metric("commits_total")


def test_m5_calls_that_wait_in_a_row_share_a_commit_and_one_that_fails_leaves_nothing(shared: Cluster) -> None:
    key, other = shared.key(), shared.key()
    with shared.files(f"fail-{key}"):
        with shared.busy(key):
            ends = {3: [tell(other, ["add", 1]), ["fail", key]], 5: [["delete"], ["reject", "NO"]]}
            calls = [shared.enqueue(key, ["add", 1], note(at), *ends.get(at, ())) for at in range(CALLS)]
            before = commits(shared)
        answers = [answer(it) for it in calls]
    assert [answers[at].status for at in ends] == [500, 422]
    assert [it.value for it in answers if it.status == 200] == [[n, n] for n in range(1, CALLS - 1)]
    assert shared.notes(key) == [at for at in range(CALLS) if at not in ends]
    assert (shared.waiting(key), shared.room(other)) == (0, None)
    assert commits(shared) - before <= CALLS / 2


def test_m5_nothing_that_depends_on_a_shared_commit_leaves_before_it_is_durable(shared: Cluster) -> None:
    key, other = shared.key(), shared.key(1)
    shared.spare.run(key, note("first"))
    follower, watcher = shared.spare.follow(key, log="log"), shared.spare.follow(key)
    assert (follower.take(1), watcher.line()) == ([(1, "first")], {"n": 0})
    with shared.writers_blocked():
        with shared.busy(key):
            calls = [
                shared.enqueue(key, ["add", 1], note("second"), tell(other, ["say", other]), ["say", key]),
                shared.enqueue(key, ["add", 0]),
                shared.enqueue(key, ["reject", "NO"]),
                shared.enqueue(key, ["add", 0], ["say", f"async-{key}"], method="run_async"),
            ]
        shared.owner.logs("ran", key)
        assert shared.spare.ask(key).value == {"n": 0}
        assert shared.spare.ask(key, "page", "log", "log", {}).value == [[1, "first"]]
        sockets = [it.sock for it in (*calls, follower.connection, watcher.connection)]
        assert select.select(sockets, [], [], 0.3)[0] == []
        assert not {other, f"async-{key}"} & set(shared.owner.events("ran"))
    assert [answer(it).status for it in calls] == [200, 200, 422, 200]
    assert (follower.take(1), watcher.line()) == ([(2, "second")], {"n": 1})
    shared.delivers(key)


def test_m5_a_repeat_waits_for_its_uncommitted_twin(shared: Cluster) -> None:
    key = shared.key()
    with shared.busy(key):
        first = shared.enqueue(key, ["add", 1], ["say", key], once="a")
        twins = [
            app.begin_call(key, "run", [["add", 1], ["say", key]], once="a") for app in (shared.owner, shared.spare)
        ]
        last = shared.enqueue(key, ["add", 10], once="b")
    assert [answer(it).value for it in (first, *twins, last)] == [[1, None]] * 3 + [[11]]
    assert shared.owner.events("ran").count(key) == 1


@pytest.mark.slow
def test_m5_the_turns_of_a_refused_commit_run_again_one_by_one(fresh: Cluster, store: str) -> None:
    fresh.boot().run("a", note("first"))
    fresh.add_spare()
    fresh.sql(
        """ALTER TABLE stored_entries ADD CHECK (value::text <> '"bad"')"""
        if store == "postgres"
        else """CREATE TRIGGER bad BEFORE INSERT ON stored_entries WHEN new.value = '"bad"'
                BEGIN SELECT raise(ABORT, 'no'); END"""
    )
    with fresh.busy("a"):
        calls = [fresh.enqueue("a", ["add", 1], note(it), tell("b", note(it))) for it in ("x", "y", "bad", "z")]
    assert answer(calls.pop(2)).error == (500, "INVALID_STATE")
    assert [answer(it).value[:2] for it in calls] == [[1, 2], [2, 3], [3, 4]]
    fresh.delivers("a")
    assert fresh.notes("a")[1:] == fresh.notes("b") == ["x", "y", "z"]


@pytest.mark.only("postgres")
@pytest.mark.parametrize("mode", ["lose answer", "withhold"])
def test_m5_a_shared_commit_without_an_answer_gives_each_call_one_effect(shared: Cluster, mode: Mode) -> None:
    key = shared.key()
    shared.spare.run(key, note("first"))
    with shared.busy(key):
        calls = [shared.enqueue(key, ["add", 1], note(f"marked {at}")) for at in range(4)]
        fault = shared.relay.plan(mode, "marked")
    assert [answer(it).value for it in calls] == [[n, n + 1] for n in range(1, 5)]
    assert shared.relay.deliver(fault) == []
    assert (shared.room(key).n, len(shared.notes(key))) == (4, 5)


@pytest.mark.slow
@pytest.mark.only("postgres")
@pytest.mark.parametrize("lands", [True, False], ids=["lands", "too late"])
def test_m5_if_a_shared_commit_is_unknown_so_are_all_that_built_on_it(fresh: Cluster, lands: bool) -> None:
    fresh.boot(store_timeout=4)
    fresh.add_spare().run("a", note("first"))
    with fresh.busy("a"):
        calls = [fresh.enqueue("a", ["add", 1], note("marked"), once=str(at), timeout=10) for at in range(3)]
        fault = fresh.relay.plan("withhold", "marked", outage=True)
    errors = [answer(it).error for it in calls]
    # A busy machine may end a shared commit early.
    assert errors[0] == (504, "OUTCOME_UNKNOWN") and set(errors) <= {errors[0], (503, "STORE_UNAVAILABLE")}
    if lands:
        assert fresh.relay.deliver(fault) == []
    fresh.relay.away = False
    wait_for("the key to serve", lambda: fresh.spare.call("a", "add", 0).status == 200)
    assert fresh.relay.deliver(fault) == []
    assert fresh.room("a").n == (errors.count(errors[0]) if lands else 0)
    assert [fresh.spare.run("a", ["add", 1], note("marked"), once=str(at))[0] for at in range(3)] == [1, 2, 3]


@pytest.mark.slow
def test_m5_calls_in_a_row_may_delete_the_object_and_together_pass_the_limits_of_one_turn(shared: Cluster) -> None:
    key, large = shared.key(), ["times", 3, note("x" * (MIB - 100))]
    with shared.busy(key):
        calls = [shared.enqueue(key, ["add", 1], it) for it in (note("a"), ["delete"], note("b"), large, large)]
    assert [answer(it).value for it in calls] == [[1, 1], [2, None], [1, 1], [2, 4], [3, 7]]
    assert [value[0] for value in shared.notes(key)] == ["b", *"x" * 6]
    assert shared.room(key) in (Row(3, 2), Row(3, 3))
