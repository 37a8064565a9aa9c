"""The tables of entries, messages and calls are made at first use, or by an administrator (M11)."""

import pytest

from system.objects.cluster import Cluster, note, start, tell
from system.objects.front import proved
from system.objects.test_restores import back_up
from testbed.waiting import wait_for

TABLES = {"lives", "ended_lives", "stored_entries", "messages", "outcomes", "secrets"}


def tables(cluster: Cluster, store: str) -> set[str]:
    query = "SELECT tablename FROM pg_tables" if store == "postgres" else "SELECT name FROM sqlite_schema"
    return TABLES & {name for (name,) in cluster.sql(query)}


@pytest.mark.slow
def test_m11_a_service_that_uses_none_of_it_gets_no_new_table_and_the_first_use_makes_all(
    fresh: Cluster, store: str
) -> None:
    app, spare = fresh.boot(), fresh.add_spare()
    app.change("a", add=1, once="a")
    fresh.alarms_pass()
    assert proved("the secret of a stranger", "a").post(app.address).status == 403
    assert tables(fresh, store) == set()
    with fresh.files("fail-a"):
        app.open("a", note("a"), tell("b", ["fail", "a"], note("b")))
        assert tables(fresh, store) == TABLES
        # It has started before there were any.
        assert fresh.move() is spare
    fresh.delivers("a")
    assert (fresh.notes("b"), spare.run("a", note("c"))) == (["b"], [2])


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_m11_a_login_that_may_not_create_tables_is_told_the_sql_and_works_once_that_has_run(fresh: Cluster) -> None:
    fresh.boot()
    fresh.use_limited_login()
    fresh.add_spare()
    app = fresh.move()
    assert app.change("a", add=1) == 1
    assert app.open("a", ["add", 1], note("a")).error == (500, "INVALID_STATE")
    assert "shard-manager objects schema" in app.last_error()
    assert (fresh.room("a"), tables(fresh, "postgres")) == (None, set())

    fresh.apply_schema()
    with fresh.worker() as worker:
        assert worker.run("a", note("a"), tell("b", note("b"), tell("a", ["delete"])), once="a")[0] == 1
    wait_for("both messages", lambda: fresh.room("a") is None)
    assert (fresh.notes("a"), fresh.notes("b")) == ([], ["b"])


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_j7_a_login_that_may_not_add_the_column_of_tasks_is_told_the_sql_and_all_else_works(fresh: Cluster) -> None:
    fresh.boot().run("a", note("a"))
    fresh.sql("ALTER TABLE messages DROP COLUMN IF EXISTS task")
    fresh.use_limited_login()
    fresh.add_spare()
    app = fresh.move()
    assert app.open("b", ["add", 1], start("single", "b")).error == (500, "INVALID_STATE")
    assert ("shard-manager objects schema" in app.last_error(), fresh.room("b")) == (True, None)
    fresh.timers_pass()

    fresh.apply_schema()
    app.begin_task("b")
    assert fresh.final_notes("b") == ["begun 1", "ended 1", "result 1"]


@pytest.mark.slow
def test_m11_after_a_restore_from_before_the_new_tables_they_work_and_hold_nothing_of_lost_objects(
    fresh: Cluster,
) -> None:
    """SQLite loses the tables. On PostgreSQL they stay, and lose their trigger."""
    app = fresh.boot()
    app.change("a", add=1)
    restore = back_up(fresh)
    fresh.add_spare().run("a", note("lost"))
    restore()
    wait_for("the owner to notice", lambda: app.metric("restores_total"), 0.1)
    assert fresh.spare.run("a", note("new"), tell("b", note("b")), once="a")[0] == 1
    fresh.delivers("a")
    assert (fresh.entries("a"), fresh.notes("b")) == ([(1, "new")], ["b"])
    fresh.sql("DELETE FROM objects WHERE key = 'b'")
    assert fresh.notes("b") == []
