"""The cache and watchers (K8), and the metrics."""

import re

import pytest

from system.objects.cluster import Cluster
from testbed.calls import answer
from testbed.paths import ROOT
from testbed.waiting import wait_for


@pytest.mark.slow
@pytest.mark.parametrize("limit", [{"cache_objects": 5}, {"cache_bytes": 5500}], ids=["count", "bytes"])
def test_k8_the_cache_is_bounded_and_keeps_objects_in_use(fresh: Cluster, limit: dict[str, int]) -> None:
    app, keys = fresh.boot(**limit), [fresh.key(number % 2) for number in range(30)]
    app.change("busy", text="x", repeat=1000)
    with fresh.holding("busy"):
        turns = [app.begin("busy", "busy", add=1)]
        for key in keys:
            app.change(key, add=1, text="x", repeat=1000)
        assert 1 <= app.metric("cached") <= 5
        assert 1000 <= app.metric("cached_bytes") <= 5500
        assert app.metric("evictions_total") >= 26
        turns.append(app.enqueue("busy", add=1))
    assert [answer(it).value["n"] for it in turns] == [1, 2]
    assert app.metric("loads_total") == 31
    assert {app.n(key) for key in keys} == {1}
    assert app.metric("loads_total") >= 31 + 25


@pytest.mark.slow
def test_k8_an_idle_object_leaves_unless_it_is_watched(fresh: Cluster) -> None:
    app = fresh.boot(cache_idle=0.2)
    with app.send("watch", "watched").getresponse() as states:
        assert states.readline() == b"0\n"
        app.change("idle", add=1)
        app.reports("evictions_total", 1)
        assert app.metric("cached") == 1
        app.change("watched", add=1)
        assert states.readline() == b"1\n"
    assert (app.n("idle"), app.metric("loads_total")) == (1, 3)


def test_k8_nothing_cached_and_no_watch_outlives_its_assignment(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    app.change(key, add=1)
    with app.send("watch", key).getresponse() as states:
        assert states.readline() == b"1\n"
        assert shared.move().change(key, add=1) == 2
        assert states.read() == b""
    app.reports("cached", 0)
    app.reports("cached_bytes", 0)
    assert shared.move().n(key) == 2


def test_k8_a_slow_watcher_skips_states_and_delays_nobody(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    with shared.holding(f"watch-{key}"):
        states = app.send("watch", key).getresponse()
        assert states.readline() == b"0\n"
        assert [app.change(key, add=1) for _ in range(5)] == [1, 2, 3, 4, 5]
    with states:
        assert states.readline() == b"5\n"
        assert app.turn(key, add=100, fail=True).status == 418
        app.change(key, delete=True)
        assert states.readline() == b"0\n"


def test_k8_callers_of_a_new_key_share_one_load(shared: Cluster) -> None:
    app, key, loads = shared.owner, shared.key(), shared.owner.metric("loads_total")
    calls = [app.send("turn", key, add=1) if number % 2 else app.send("read", key) for number in range(16)]
    assert {answer(it).status for it in calls} == {200}
    assert (app.n(key), app.metric("loads_total")) == (8, loads + 1)


@pytest.mark.slow
def test_metrics_count_each_outcome_and_are_those_of_the_manual(fresh: Cluster) -> None:
    app = fresh.boot()
    for steps in [{"add": 1, "once": "r"}] * 3 + [{}] * 3 + [{"fail": True}] * 3:
        app.turn("a", **steps)
    fresh.sql("UPDATE objects SET version = 9")
    assert app.turn("a", add=1).status == 409
    assert [app.metric("commits_total", outcome=it) for it in ("applied", "refused", "unknown")] == [1, 1, 0]
    assert app.metric("commit_seconds_count") == 2
    fresh.add_spare()
    fresh.move()
    assert app.turn("a").is_not_mine
    expected = {"committed": 1, "repeated": 2, "unchanged": 3, "failed": 4, "refused": 1}
    assert {it: app.metric("turns_total", kind="counter", outcome=it) for it in expected} == expected
    with fresh.files("fail-a"):
        fresh.move().change("a", alarm=1)
        wait_for("a failed alarm", lambda: app.metric("alarm_failures_total"))
    app.run("a", ["send", "run", "b", []])
    wait_for("a delivery", lambda: app.metric("messages_total"))
    app.begin_task("a")
    wait_for("the end of a task", lambda: app.metric("task_attempts_total", outcome="succeeded") == 1)
    text = app.metrics()
    documented = re.findall(r"`(leasehold_objects_\w+?)(?:_total)?`", (ROOT / "docs/reference/metrics.md").read_text())
    # These appear only if a kind is live, and this application has no such kind.
    documented.remove("leasehold_objects_live_instances")
    documented.remove("leasehold_objects_live_connections")
    assert sorted(re.findall(r"# TYPE (leasehold_objects_\w+)", text)) == sorted(documented)
    assert text.partition("# EOF")[1:] == ("# EOF", "\n")
