"""The privileges, locks and plans of our SQL on PostgreSQL."""

import subprocess

import asyncpg
import pytest

from system.objects.cluster import HOUR_MS, Cluster, note, tell, timer
from testbed.calls import answer
from testbed.paths import BIN, ROOT
from testbed.waiting import wait_for

pytestmark = pytest.mark.only("rust", "postgres")  # The holder runs the same code.

IS_PUBLIC = "SELECT has_function_privilege('public', 'end_lives()', 'EXECUTE')"


def execute(cluster: Cluster, script: str) -> None:
    cluster.database.run(cluster.database.connection.execute(script))


@pytest.mark.slow
@pytest.mark.parametrize("cure", ["an executor", "the administrator's script"])
def test_a_role_that_may_only_read_cannot_end_lives_in_a_new_or_an_existing_database(fresh: Cluster, cure: str) -> None:
    fresh.boot().run("a", note("kept"))
    assert fresh.sql(IS_PUBLIC) == [(False,)]
    reader = f"reader{fresh.sql('SELECT pg_backend_pid()')[0][0]}"
    released = (ROOT / "persistence/migrations/objects_postgres/calls_0001.sql").read_text()
    execute(
        fresh,
        f"""SET LOCAL search_path = leasehold_objects; {released} GRANT EXECUTE ON FUNCTION end_lives() TO PUBLIC;
        CREATE ROLE {reader}; GRANT USAGE ON SCHEMA leasehold_objects TO {reader}; SET LOCAL ROLE {reader};
        CREATE TEMPORARY TABLE own (); CREATE TRIGGER early AFTER TRUNCATE ON own EXECUTE FUNCTION end_lives()""",
    )
    if cure == "an executor":
        fresh.add_spare()
        fresh.move().run("b", note("b"))
    else:
        execute(fresh, subprocess.check_output([BIN / "shard-manager", "objects", "schema"], text=True))
    with pytest.raises(asyncpg.InsufficientPrivilegeError):
        execute(fresh, f"SET LOCAL ROLE {reader}; TRUNCATE own")
    assert (fresh.sql(IS_PUBLIC), fresh.notes("a")) == ([(False,)], ["kept"])
    assert fresh.sql("SELECT version FROM calls_versions") == [(1,)], "0.1.3 refuses a later one"
    fresh.sql("DELETE FROM objects")
    assert fresh.notes("a") == []


@pytest.mark.slow
def test_a_deletion_waits_for_no_lock_on_its_life_so_batches_cannot_deadlock(fresh: Cluster) -> None:
    app = fresh.boot()
    app.run("a", note("a"))
    # As the commit of another executor does, which consumes a timer of `a`.
    execute(fresh, "BEGIN; SELECT FROM lives FOR KEY SHARE")
    deletion = app.begin_call("a", "run", [["say", "deleted"], ["delete"]])
    app.logs("ran", "deleted")
    assert [app.run("b", ["add", 1]) for _ in range(5)][-1] == [5]
    fresh.sql("ROLLBACK")
    assert (answer(deletion).status, fresh.room("a")) == (200, None)
    assert "lock timeout" not in app.log.read_text()


@pytest.mark.slow
def test_a_named_timer_is_found_by_its_index_though_the_plan_is_from_before_any_timer(fresh: Cluster) -> None:
    app, timers = fresh.boot(), 5000
    with fresh.holding("b"):
        app.run("a", *(tell("b", ["hold", "b"], method="run_async") for _ in range(3)))
        fresh.sql("ALTER TABLE messages SET (autovacuum_enabled = false)")
        fresh.sql("VACUUM ANALYZE messages")
        app.run("a", ["add", 1])
        fresh.sql(
            "INSERT INTO messages (id, namespace, shard, kind, key, to_kind, to_key, method, args, due_at, life, name) "
            f"SELECT i, 'other', 0, 'k', i, 'k', i, 'm', '[]', now(), i, 'x' FROM generate_series(1, {timers}) i"
        )
        for number in range(10):
            app.run(f"c{number}", timer("c", after=HOUR_MS, name="x"))
        app.kill()
    # A session reports its statistics before it ends.
    others = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'leasehold%'"
    wait_for("the sessions to end", lambda: not fresh.sql(others))
    assert fresh.sql("SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE relname = 'messages'")[0][0] < timers
