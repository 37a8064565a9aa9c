"""An object knows when it last changed (X7)."""

from datetime import UTC, datetime, timedelta, timezone

import pytest

from system.objects.cluster import Cluster, note, now_ms
from system.objects.test_operators import USAGE, objects, report
from testbed.transfers import time_text
from testbed.waiting import wait_for

pytestmark = pytest.mark.only("python")


def changed(cluster: Cluster, key: str) -> int | None:
    return cluster.sql(f"SELECT {cluster.database.as_ms('changed_at')} FROM objects WHERE key = $1", key)[0][0]


def listed(cluster: Cluster, *flags: str) -> list[str]:
    return [it["key"] for it in report(cluster, "list", "room", *flags)["objects"]]


def test_x7_a_change_of_the_state_or_of_an_entry_stores_its_time_and_a_read_does_not(shared: Cluster) -> None:
    key = shared.key()
    for step in (["add", 1], ["add", 1], note("a")):
        began = now_ms()
        shared.owner.run(key, step)
        assert began - 1 <= changed(shared, key) <= now_ms() + 1

    shared.sql(f"UPDATE objects SET changed_at = {shared.database.time(5000)} WHERE key = $1", key)
    shared.owner.run(key, ["last", "log"], once="a")
    assert changed(shared, key) == 5000


def test_x7_a_list_selects_by_that_time_and_an_older_row_has_none(fresh: Cluster) -> None:
    app = fresh.boot()
    for key, at in (("ann", 1000), ("bob", 2000), ("eve", 3000)):
        app.run(key, ["add", 1])
        fresh.sql(f"UPDATE objects SET changed_at = {fresh.database.time(at)} WHERE key = $1", key)
    fresh.insert("old", '{"n": 1}', "room")

    assert [it["changed_ms"] for it in report(fresh, "list", "room")["objects"]] == [1000, 2000, 3000, None]
    assert listed(fresh, "--changed-before", time_text(2000)) == ["ann"]
    assert listed(fresh, "--changed-since", time_text(2000), "--changed-before", time_text(3000)) == ["bob"]

    second = datetime.fromtimestamp(2, UTC)
    as_in_psql = "1970-01-01 02:00:02+02"
    local = f"{second.astimezone():%F %T}"
    for text in (second.astimezone(timezone(timedelta(hours=-5))).isoformat(), as_in_psql, local):
        assert listed(fresh, "--changed-since", text) == ["bob", "eve"], text

    refused = objects(fresh, "list", "room", "--changed-since", "yesterday")
    assert (refused.returncode, "--changed-since" in refused.stderr) == (USAGE, True)


@pytest.mark.only("postgres")
def test_x7_a_login_that_cannot_add_the_column_still_serves_and_says_what_to_do(fresh: Cluster) -> None:
    fresh.boot().run("ann", note("a"))
    fresh.sql("ALTER TABLE objects DROP COLUMN changed_at")
    assert fresh.owner.run("ann", ["add", 1]) == [1]

    fresh.use_limited_login()
    fresh.add_spare()
    assert fresh.move().run("ann", ["add", 1]) == [2]
    wait_for("the warning", lambda: "lacks the column changed_at" in fresh.owner.log.read_text())
    assert listed(fresh, "--changed-since", time_text(0)) == []

    fresh.apply_schema()
    fresh.add_spare()
    fresh.move().run("ann", ["add", 1])
    assert listed(fresh, "--changed-since", time_text(0)) == ["ann"]
