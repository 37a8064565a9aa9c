"""A timer is a message with a time (M10)."""

import pytest

from system.objects.cluster import HOUR_MS, Cluster, note, now_ms, tell, timer
from testbed.calls import answer
from testbed.clusters.local import T
from testbed.waiting import wait_for


def due_times(cluster: Cluster, key: str) -> list[int]:
    return [
        ms
        for (ms,) in cluster.sql(
            f"SELECT {cluster.database.as_ms('due_at')} FROM messages WHERE key = $1 ORDER BY 1", key
        )
    ]


def test_m10_a_timer_runs_once_when_it_is_due_and_holds_up_no_message(shared: Cluster) -> None:
    key, other, due = shared.key(), shared.key(1), now_ms() + 300
    later = timer(other, note("later"), after=HOUR_MS, name="later")
    shared.owner.run(key, later, timer(other, note("due"), at=due), tell(other, note("message")))
    wait_for("the timer", lambda: "due" in shared.notes(other))
    assert now_ms() >= due
    wait_for("the message", lambda: shared.waiting(key) == 1)
    assert (sorted(shared.notes(other)), shared.room(key).version) == (["due", "message"], 1)
    assert due - 1000 < due_times(shared, key)[0] - HOUR_MS <= now_ms()


def test_m10_a_name_replaces_or_cancels_one_timer_of_its_own_object(shared: Cluster) -> None:
    app, key, other, far = shared.owner, shared.key(), shared.key(), now_ms() + HOUR_MS
    app.run(other, timer(key, at=far, name="a"))
    app.run(
        key, *(timer(key, note(name), at=far + at, name=name) for at, name in enumerate("abc")), timer(key, at=far + 3)
    )
    app.run(key, timer(key, note("replaced"), at=0, name="a"), ["cancel", "b"], ["cancel", "unknown"])
    app.run(
        key,
        timer(key, note("never"), at=0, name="d"),
        ["cancel", "d"],
        ["cancel", "c"],
        timer(key, at=far + 4, name="c"),
    )
    wait_for("the timer", lambda: due_times(shared, key) == [far + 3, far + 4])
    assert (shared.notes(key), due_times(shared, other)) == (["replaced"], [far])


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["cancel", "replace", "delete"])
def test_m10_a_timer_that_waits_for_its_turn_does_not_begin_once_an_earlier_turn_has_ended_it(
    shared: Cluster, ending: str
) -> None:
    app, key = shared.owner, shared.key()
    step = {"cancel": ["cancel", "t"], "replace": timer(key, after=HOUR_MS, name="t"), "delete": ["delete"]}[ending]
    with shared.holding(key):
        with shared.busy(key):
            setting = shared.enqueue(key, timer(key, ["say", key], ["add", 1], at=0, name="t"))
            pause = shared.enqueue(key, ["hold", key], method="run_async")
            end = shared.enqueue(key, step)
        app.logs("begun", key)
        app.reports("waiting_turns", 2)
    assert [answer(it).status for it in (setting, pause, end)] == [200] * 3
    shared.timers_pass(now_ms() + 200)
    assert (app.run(key, ["add", 0]), key in app.events("ran")) == ([0], False)
    assert shared.waiting(key, "due_at > " + shared.database.time(now_ms())) == (ending == "replace")


@pytest.mark.parametrize("ending", ["cancel", "delete"])
def test_m10_a_timer_that_is_cancelled_while_it_runs_at_another_object_stores_nothing(
    shared: Cluster, ending: str
) -> None:
    app, key, other = shared.owner, shared.key(), shared.key(1)
    with shared.holding(other):
        app.run(key, timer(other, ["add", 1], ["hold", other], method="run_async", at=0, name="t"))
        app.logs("begun", other)
        app.run(key, ["cancel", "t"] if ending == "cancel" else ["delete"])
    assert app.run(other, ["add", 0]) == [0]
    assert (shared.room(other), shared.problems()) == (None, [])


@pytest.mark.slow
def test_m10_a_repeating_timer_counts_from_its_due_time_and_sets_its_own_name_again(shared: Cluster) -> None:
    key, first = shared.key(), now_ms() - 1000
    steps = [note(4), timer(key, after=HOUR_MS, name="tick")]
    for n in (3, 2, 1):
        steps = [note(n), timer(key, *steps, after=400, name="tick")]
    assert shared.owner.run(key, ["due"], timer(key, *steps, at=first, name="tick"))[0] is None
    wait_for("four ticks", lambda: len(shared.notes(key)) >= 4)
    assert (shared.notes(key), due_times(shared, key)) == ([1, 2, 3, 4], [first + 3 * 400 + HOUR_MS])


@pytest.mark.slow
def test_m10_a_failing_timer_holds_up_only_itself_and_leaves_status_when_it_is_cancelled(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    with shared.files(f"fail-{key}"):
        app.run(key, timer(key, ["fail", key], note("failing"), at=0, name="t"))
        shared.shows(("timer failing", key))
        app.run(key, timer(key, note("flows"), at=1), tell(key, note("flows")))
        wait_for("the others", lambda: shared.notes(key) == ["flows"] * 2)
        app.run(key, ["cancel", "t"])
        assert shared.waiting(key) == 0
        wait_for("status to be clear", lambda: not shared.problems(), 0.1, patience=30)


@pytest.mark.slow
def test_m10_case_98_a_timer_that_deletes_its_object_leaves_nothing_and_nothing_fires_again(shared: Cluster) -> None:
    app, key, other, soon = shared.owner, shared.key(), shared.key(1), now_ms() + 500
    again = [timer(it, ["say", key], note("again"), at=soon) for it in (key, other)]
    with shared.holding(key):
        deletes = timer(key, ["hold", key], *again, ["delete"], tell(other, note("bye")), method="run_async", at=0)
        app.run(
            key, ["add", 1], note("a"), ["put", "map", "m", "a", 1], deletes, timer(other, note("late"), after=HOUR_MS)
        )
        app.logs("begun", key)
    wait_for("the message", lambda: shared.notes(other))
    # The one that is left, if it is not swept yet, becomes due.
    shared.sql(f"UPDATE messages SET due_at = {shared.database.time(soon)} WHERE key = $1", key)
    shared.move()
    shared.delivers(key)
    shared.timers_pass(soon)
    assert (shared.room(key), shared.entries(key), shared.entries(key, "m"), shared.notes(other)) == (
        None,
        [],
        [],
        ["bye"],
    )
    assert (app.events("begun").count(key), key in app.events("ran") + shared.owner.events("ran")) == (1, False)


@pytest.mark.slow
def test_m10_after_a_kill_an_unfinished_timer_and_one_that_fell_due_meanwhile_run_once(fresh: Cluster) -> None:
    app = fresh.boot(lease=2 * T)
    with fresh.holding("a"):
        app.run(
            "a", timer("a", note("begun"), ["hold", "a"], method="run_async", at=0), timer("a", note("due"), after=1500)
        )
        app.logs("begun", "a")
        app.kill()
    fresh.replace_owner()
    fresh.delivers("a")
    assert sorted(fresh.notes("a")) == ["begun", "due"]


@pytest.mark.slow
def test_m10_many_timers_that_are_due_together_each_run_once(shared: Cluster) -> None:
    key, receivers = shared.key(), [shared.key(number % 4) for number in range(3)]
    shared.owner.run(key, *(["times", 200, timer(it, ["add", 1], at=0)] for it in receivers))
    shared.delivers(key)
    assert [shared.room(it).n for it in receivers] == [200] * 3
