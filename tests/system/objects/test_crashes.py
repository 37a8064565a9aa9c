"""Alarms that end their process (K7)."""

import json
import shlex
import subprocess

import pytest

from system.objects.cluster import HOUR_MS, App, Cluster, now_ms
from testbed.clusters.local import G, T
from testbed.paths import BIN
from testbed.waiting import wait_for

STOPPED = "alarm stopped"


def marks(cluster: Cluster) -> dict[str, int]:
    """The watched keys."""
    return dict(cluster.sql("SELECT key, marks FROM crash_marks"))


def restart(cluster: Cluster) -> App:
    """Starts the successor of an owner that ends. It may end before it serves."""
    cluster.owner.exit_code()
    cluster.owner = cluster.app()
    return cluster.owner


def kill_in_callback(cluster: Cluster, key: str) -> App:
    cluster.owner.logs("alarm", key)
    cluster.owner.kill()
    return restart(cluster)


@pytest.mark.slow
def test_k7_an_alarm_that_ends_processes_is_stopped_by_name_until_it_is_retried(fresh: Cluster) -> None:
    app, poison, innocents = fresh.boot(lease=T), "it's -a key", [fresh.key(shard) for shard in (0, 1)]
    keys = [poison, *innocents]
    with fresh.files(f"crash-{poison}"):
        with fresh.holding(*innocents):
            for first in (True, False, False):
                with fresh.holding(poison):
                    app = app if first else restart(fresh)
                    for key in keys:
                        if first:
                            app.change(key, alarm=now_ms())
                        app.logs("alarm", key)
                app.exit_code()
        assert marks(fresh) == dict.fromkeys(keys, 2)

        with fresh.holding(*keys):
            app = restart(fresh)
            wait_for("a suspect", lambda: app.events("alarm"))
            fresh.alarms_pass(now_ms() + 500)
            assert len(set(keys) & set(app.events("alarm"))) == 1
        restart(fresh)
        app = restart(fresh)
        fresh.says(STOPPED, "status")
        assert [fresh.alarm_ends(key) for key in innocents] == [1, 1]
        assert app.metric("alarms_stopped", kind="counter") == 1

        fresh.add_spare()
        app = fresh.move()
        status = fresh.says(f'{STOPPED}: counter "{poison}" on {app.name}', "status")
        assert status.returncode == 1
        (problem,) = json.loads(fresh.run("status", "--json").stdout)["problems"]
        assert (problem["what"], problem["object"]) == (STOPPED, {"kind": "counter", "key": poison})
        assert poison not in app.events("alarm")

    command = status.stdout.split("then run `")[1].split("`")[0]
    program = shlex.quote(str(BIN / "shard-manager"))
    pasted = f"{command.replace('shard-manager', program, 1)} --manager {fresh.manager_grpc} --timeout 60s"
    assert "is retried" in subprocess.check_output(["bash", "-c", pasted], text=True)
    assert fresh.alarm_ends(poison) == 1
    wait_for("the marks to go", lambda: not marks(fresh))
    assert STOPPED not in fresh.run("status").stdout


@pytest.mark.slow
@pytest.mark.only("python", "sqlite")
def test_k7_a_callback_that_calls_sys_exit_keeps_its_mark(fresh: Cluster) -> None:
    app, key = fresh.boot(lease=T), fresh.key()
    with fresh.files(f"exit-{key}"):
        with fresh.holding(key):
            app.change(key, alarm=now_ms())
        restart(fresh).exit_code()
    assert marks(fresh) == {key: 1}


@pytest.mark.slow
def test_k7_after_a_crash_the_next_alarm_is_marked_whenever_it_is_due_and_a_hand_over_takes_its_mark_back(
    fresh: Cluster,
) -> None:
    app, running, later = fresh.boot(lease=T), fresh.key(), fresh.key()
    app.change(later, alarm=now_ms() + HOUR_MS)
    with fresh.holding(running):
        app.change(running, alarm=now_ms())
        app.logs("alarm", running)
        app.kill()
    fresh.owner = fresh.app(grace=4 * G)
    assert fresh.alarm_ends(running) == 1
    wait_for("the first mark to go", lambda: marks(fresh) == {later: 0})
    fresh.add_spare()
    with fresh.holding(later):
        fresh.owner.change(later, alarm=now_ms())
        fresh.owner.logs("alarm", later)
        assert marks(fresh) == {later: 1}
        fresh.move().logs("alarm", later)
        assert marks(fresh) == {later: 1}
    assert fresh.alarm_ends(later) == 1
    wait_for("the last mark to go", lambda: not marks(fresh))


@pytest.mark.slow
def test_k7_without_a_crash_no_alarm_is_marked(fresh: Cluster) -> None:
    app, key = fresh.boot(), fresh.key()
    fresh.add_spare()
    app.change(key, alarm=now_ms() + HOUR_MS)
    fresh.alarms_pass()
    app = fresh.move()
    with fresh.holding(key):
        app.change(key, alarm=now_ms())
        app.logs("alarm", key)
        assert not marks(fresh)


@pytest.mark.slow
@pytest.mark.only("rust", "postgres")
def test_k7_a_login_that_may_not_create_the_tables_of_marks_runs_alarms_and_is_told_the_sql(fresh: Cluster) -> None:
    fresh.boot(lease=T)
    fresh.await_mark()
    fresh.owner.kill()
    fresh.sql("DROP TABLE IF EXISTS begun_work, crash_marks, crash_marks_versions")
    fresh.use_limited_login()
    app = fresh.replace_owner()
    fresh.alarms_pass()
    assert app.log.read_text().count("`shard-manager objects schema`") == 1

    fresh.apply_schema()
    fresh.add_spare()
    app, key = fresh.move(), fresh.key()
    with fresh.holding(key):
        app.change(key, alarm=now_ms())
        kill_in_callback(fresh, key).logs("alarm", key)
        assert marks(fresh) == {key: 1}


@pytest.mark.only("rust", "sqlite")
def test_k7_a_retry_of_what_is_not_stopped_is_refused_by_name(shared: Cluster) -> None:
    for kind, key, named in (("counter", "alice", "alice"), ("counter", "", "key"), ("", "alice", "kind")):
        refused = shared.run("objects", "retry", kind, key)
        assert (refused.returncode, named in refused.stderr) == (64, True), refused
        assert '\\"' not in refused.stderr
