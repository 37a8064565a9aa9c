"""M15: messages, timers and alarms leave room for callers and for each other, also when they end processes."""

import pytest

from system.objects.cluster import Cluster, now_ms, tell, timer
from system.objects.test_operators import objects
from testbed.clusters.local import T
from testbed.waiting import wait_for

MOST_CRASHES = 5


def total(cluster: Cluster, prefix: str) -> int:
    """How many objects with such a key there are. Each must have been changed once."""
    versions = cluster.sql("SELECT version FROM objects WHERE key LIKE $1", f"{prefix}%")
    assert set(versions) <= {(1,)}
    return len(versions)


def restart_until(cluster: Cluster, problem: str) -> None:
    for _ in range(MOST_CRASHES + 1):
        wait_for("a crash", lambda: cluster.owner.has_ended() or problem in cluster.run("status").stdout, 0.2)
        if not cluster.owner.has_ended():
            return
        cluster.owner = cluster.app()
    pytest.fail(f"more than {MOST_CRASHES} processes have ended")


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_m15_calls_and_other_messages_pass_a_burst_of_timers_that_block(fresh: Cluster) -> None:
    app = fresh.boot()
    app.run("a", *(timer(f"burst-{n}", ["block", 100], ["add", 1], at=0) for n in range(1000)))
    wait_for("the burst to begin", lambda: total(fresh, "burst"))
    for _ in range(3):
        app.run("b", tell("c", ["add", 1], method="run_async"))
        fresh.delivers("b")
    assert total(fresh, "burst") < 500


@pytest.mark.slow
@pytest.mark.only("rust", "postgres")  # The holder runs the same code.
def test_m15_slow_receivers_delay_no_other_method_and_status_names_theirs(fresh: Cluster) -> None:
    app = fresh.boot()
    with fresh.holding("slow"):
        app.run("a", *(tell(f"slow-{n}", ["hold", "slow"], ["add", 1], method="run_async") for n in range(600)))
        app.logs("begun", "slow", 512)
        app.run("b", tell("c", ["add", 1]), timer("d", ["add", 1], at=0))
        fresh.delivers("b")
        assert fresh.waiting("a", "failures > 0") == 0, "no delivery has had to time out for that"
        fresh.says("deliveries late", "status")
        fresh.says("room.run_async wait for", "status")
    fresh.delivers("a")
    assert total(fresh, "slow") == 600
    wait_for("the problem to end", lambda: not fresh.report("status")["problems"], 0.2)


@pytest.mark.slow
@pytest.mark.only("rust", "postgres")
@pytest.mark.parametrize("sort", ["messages", "timers"])
def test_m15_a_backlog_beyond_memory_hides_no_other_method_and_arrives_whole(fresh: Cluster, sort: str) -> None:
    app, count = fresh.boot(), 9000 if sort == "timers" else 5000
    send, when = (timer, {"at": 1}) if sort == "timers" else (tell, {})
    with fresh.holding("slow"):
        for first in range(0, count, 500):
            keys = (f"slow-{n}" for n in range(first, first + 500))
            app.run("a", *(send(key, ["hold", "slow"], ["add", 1], method="run_async", **when) for key in keys))
        app.run("a", timer("other", ["add", 1], at=2))
        wait_for("the other timer", lambda: fresh.room("other"))
    for done in range(1000, count + 1, 1000):
        wait_for(f"{done} {sort}", lambda done=done: total(fresh, "slow") >= done, 0.5)


@pytest.mark.slow
def test_m15_a_method_that_ends_processes_is_held_later_messages_run_and_one_command_retries_all(fresh: Cluster) -> None:
    app, steps = fresh.boot(lease=2 * T), (["hold", "bad"], ["crash", "bad"], ["add", 1])
    with fresh.files("crash-bad"):
        with fresh.holding("bad"):
            app.run("a", *(tell(f"bad-{n}", *steps, method="run_async") for n in range(30)))
        restart_until(fresh, "`shard-manager objects retry room --method run_async`")
        fresh.owner.run("b", *(tell(f"good-{n}", ["add", 1], method="run_async") for n in range(5)))
        fresh.delivers("b")
        fresh.fails("a", 30)
    assert objects(fresh, "retry", "room", "--method", "run").returncode == 1
    assert objects(fresh, "retry", "room", "--method", "run_async").stdout == "room.run_async is retried\n"
    fresh.delivers("a")
    assert total(fresh, "bad") == 30
    wait_for("the problems to end", lambda: not fresh.report("status")["problems"], 0.2)


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_m15_alarms_that_end_processes_under_many_keys_are_held_too(fresh: Cluster) -> None:
    app, keys = fresh.boot(lease=2 * T), [f"bad-{n}" for n in range(30)]
    with fresh.files(*(f"crash-{key}" for key in keys)):
        with fresh.holding(*keys):
            for key in keys:
                app.change(key, alarm=now_ms())
                app.logs("alarm", key)
        restart_until(fresh, "`shard-manager objects retry counter --alarms`")
        fresh.alarms_pass()
    assert objects(fresh, "retry", "counter", "--alarms").returncode == 0
    assert {fresh.alarm_ends(key) for key in keys} == {1}


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_m15_an_overdue_alarm_is_recorded_by_the_breaker_also_in_a_shard_that_has_run_none(fresh: Cluster) -> None:
    app = fresh.boot(lease=2 * T)
    app.change("bad", alarm=now_ms() + 3_600_000)
    app.kill()
    fresh.sql("UPDATE objects SET alarm_at = now() - interval '1 minute'")
    with fresh.holding("bad"):
        fresh.owner = fresh.app()
        fresh.owner.logs("alarm", "bad")
        assert fresh.sql("SELECT kind FROM breakers") == [("counter",)]
    assert fresh.alarm_ends("bad") == 1
