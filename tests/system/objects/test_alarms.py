"""Alarms (K7)."""

import re
import time

import pytest

from system.objects.cluster import HOUR_MS, Cluster, Row, now_ms
from testbed.calls import answer
from testbed.clusters.local import G, T
from testbed.waiting import wait_for


def test_k7_an_alarm_runs_when_it_is_due_and_is_then_cleared(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    app.change(key, alarm=now_ms() + HOUR_MS)
    app.change(key, alarm=(due := now_ms() + 200))
    app.logs("alarm", key)
    assert now_ms() >= due
    assert shared.alarm_ends(key) == 1
    assert app.turn(key).value["alarm"] is None


@pytest.mark.slow
def test_k7_an_alarm_that_was_cleared_moved_or_deleted_never_fires(shared: Cluster) -> None:
    app, due = shared.owner, now_ms() + 2000
    changes = {shared.key(): steps for steps in ({"alarm": 0}, {"alarm": due + HOUR_MS}, {"delete": True})}
    # The alarms become due while the turns that change them run.
    with shared.holding(*changes):
        turns = []
        for key, steps in changes.items():
            with shared.holding(f"set-{key}"):
                turns += [app.begin(key, f"set-{key}", alarm=due), app.enqueue(key, tag=key, **steps)]
            app.logs("begun", key)
        shared.alarms_pass(due)
    assert {answer(it).status for it in turns} == {200}
    shared.alarms_pass()
    assert not changes.keys() & app.events("alarm")
    assert [shared.row(key) for key in changes] == [Row(0, 2), Row(0, 2, due + HOUR_MS), None]


def test_k7_an_alarm_that_is_set_again_during_its_call_runs_again(shared: Cluster) -> None:
    app, due = shared.owner, now_ms()
    for steps, calls in (({"alarm": due}, 2), ({"alarm": due + 1}, 2), ({"text": "no alarm"}, 1)):
        key = shared.key()
        with shared.holding(key):
            app.change(key, alarm=due)
            app.logs("alarm", key)
            app.change(key, **steps)
        assert shared.alarm_ends(key) == calls, steps


@pytest.mark.slow
def test_k7_failures_back_off_for_that_object_alone(shared: Cluster) -> None:
    app, key, held = shared.owner, shared.key(), shared.owner.held()
    failures, began = app.metric("alarm_failures_total", kind="counter"), time.monotonic()
    with shared.files(f"fail-{key}"):
        app.change(key, alarm=now_ms())
        app.logs("alarm", key)
        shared.alarms_pass()
        wait_for("two failures", lambda: app.metric("alarm_failures_total", kind="counter") >= failures + 2, 0.05)
    assert shared.alarm_ends(key) == 1
    assert time.monotonic() - began >= 1 + 2
    assert app.held() == held


@pytest.mark.slow
def test_k7_only_max_alarms_run_at_a_time_and_the_backlog_is_reported(fresh: Cluster) -> None:
    app, keys = fresh.boot(max_alarms=3), [fresh.key(number % 2) for number in range(20)]
    with fresh.holding(*keys):
        for key in keys:
            app.change(key, alarm=now_ms())
        wait_for("three calls", lambda: len(app.events("alarm")) >= 3)
        wait_for("a backlog", lambda: app.metric("alarm_backlog_seconds", kind="counter") > 0.3, 0.05)
        assert len(app.events("alarm")) == 3
    assert {fresh.alarm_ends(key) for key in keys} == {1}
    app.reports("alarm_backlog_seconds", 0)
    assert app.metric("alarm_late_seconds_count") == len(keys)
    assert app.metric("alarm_late_seconds_sum") > 0.3


@pytest.mark.slow
def test_k7_an_alarm_that_a_hand_over_ends_runs_at_the_next_owner(fresh: Cluster) -> None:
    former = fresh.boot(grace=G)
    fresh.add_spare()
    with fresh.holding("a"):
        former.change("a", alarm=now_ms())
        former.logs("alarm", "a")
        fresh.move().logs("alarm", "a")
    assert fresh.alarm_ends("a") == 1
    assert former.metric("alarm_failures_total") == 0


@pytest.mark.slow
def test_k7_case_91_after_a_kill_an_unfinished_alarm_runs_elsewhere_and_a_cleared_one_never(fresh: Cluster) -> None:
    former, cleared, unfinished = fresh.boot(lease=T), fresh.key(), fresh.key()
    former.change(cleared, alarm=now_ms())
    assert fresh.alarm_ends(cleared) == 1
    with fresh.holding(unfinished):
        former.change(unfinished, alarm=now_ms())
        former.logs("alarm", unfinished)
        former.kill()
    app = fresh.replace_owner()
    assert fresh.alarm_ends(unfinished) == 1
    assert app.events("alarm") == [unfinished]
    assert fresh.row(cleared).n == 1


@pytest.mark.slow
@pytest.mark.only("rust")  # The holder runs the same code.
def test_k7_an_alarm_that_falls_due_now_does_not_wait_for_a_backlog(fresh: Cluster) -> None:
    app, old, new = fresh.boot(max_alarms=1), [fresh.key(number % 2) for number in range(20)], fresh.key(1)
    with fresh.holding(*old):
        for key in old:
            app.change(key, alarm=now_ms() - HOUR_MS)
        wait_for("a backlog", lambda: app.metric("alarm_backlog_seconds") >= 1, 0.05)
        app.change(new, alarm=now_ms())
    assert {fresh.alarm_ends(key) for key in (*old, new)} == {1}
    assert app.events("alarm").index(new) < 10


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_k7_a_slow_callback_is_named_and_not_cancelled(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    with shared.holding(key):
        app.change(key, alarm=now_ms())
        wait_for("a slow callback", lambda: app.metric("alarms_slow", kind="counter") == 1, 0.25)
        assert key not in app.metrics()
        wait_for("a warning", lambda: re.search(f"is slow.*{key}", app.log.read_text()))
    assert shared.alarm_ends(key) == 1
    app.reports("alarms_slow", 0)
    assert app.events("alarm").count(key) == 1
