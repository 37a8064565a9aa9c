"""Logs and maps (M6)."""

import re
from pathlib import Path

import pytest

from system.objects.cluster import HOUR_MS, MIB, App, Cluster, Row, note, now_ms, tell, timer
from testbed.processes import children
from testbed.waiting import PATIENCE, wait_for

# In the order of their bytes, which is not that of UTF-16, or of any locale.
KEYS = [" ", "10", "9", "B", "a", "a\x01", "ab", "é", "\uffff", "😀"]


def page(form: str, **bounds: object) -> list[object]:
    return ["page", form, "log", bounds]


def places(entries: list[list[object]]) -> list[object]:
    return [place for place, _ in entries]


def test_m6_a_turn_sees_its_own_changes_of_a_log_and_commits_them_with_a_new_version(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    assert app.run(key, ["last", "log"], page("log"), ["get", "log", "log", 1]) == [0, [], None]
    assert shared.room(key) is None
    assert app.run(key, *map(note, "abcde")) == [1, 2, 3, 4, 5]
    changes = [note("f"), ["put", "log", "log", 2, "B"], ["remove", "log", "log", 3], ["remove", "log", "log", 6]]
    reads = [page("log"), page("log", reverse=True, limit=2), page("log", after=1, before=5), ["get", "log", "log", 3]]
    expected = [[[1, "a"], [2, "B"], [4, "d"], [5, "e"]], [[5, "e"], [4, "d"]], [[2, "B"], [4, "d"]], None]
    assert app.open(key, *changes, *reads).value[4:] == expected
    assert app.run(key, *reads) == [shared.spare.ask(key, *it).value for it in reads] == expected
    assert (shared.room(key), shared.entries(key)) == (Row(0, 2), list(map(tuple, expected[0])))


def test_m6_a_map_is_in_the_order_of_its_keys_bytes_in_a_turn_and_after_it(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    app.run(key, note("a log of the same name"), *(["put", "map", "log", it, it] for it in KEYS[::2]))
    reads = [page("map"), page("map", reverse=True, limit=3), page("map", after="a", before="\uffff")]
    expected = [KEYS, KEYS[:-4:-1], ["a\x01", "ab", "é"]]
    within = app.run(key, *(["put", "map", "log", it, it] for it in KEYS[1::2]), *reads)[-3:]
    assert list(map(places, within)) == [places(shared.spare.ask(key, *it).value) for it in reads] == expected
    assert app.run(key, ["trim", "map", "log", {"after": " ", "limit": 7}], ["remove", "map", "log", "none"]) == [
        7,
        None,
    ]
    assert set(shared.entries(key)) == {(1, "a log of the same name"), (" ", " "), ("\uffff", "\uffff"), ("😀", "😀")}


def test_m6_a_number_is_not_used_twice_after_a_trim_or_a_move(shared: Cluster) -> None:
    key = shared.key()
    shared.owner.run(key, ["times", 5, note("a")], ["append", "other", "b"])
    assert shared.owner.run(key, note("own"), ["trim", "log", "log", {}], ["trim", "log", "log", {}]) == [6, 6, 0]
    assert shared.move().run(key, ["last", "log"], note("c"), ["append", "other", "d"]) == [6, 7, 2]
    assert shared.entries(key) == [(7, "c")]


@pytest.mark.slow
def test_m6_too_much_in_a_turn_is_refused_by_name_and_stores_nothing(shared: Cluster) -> None:
    app, key, other, large = shared.owner, shared.key(), shared.key(), "x" * (MIB - 2)
    app.run(key, note("kept"))
    too_much, bad = (500, "INVALID_STATE"), (400, "INVALID_FIELD")
    for steps, error, named in (
        ([note(large + "x")], too_much, f"{MIB}|1 MiB"),
        ([["times", 5, note(large)]], too_much, f"{4 * MIB}|4 MiB"),
        ([["times", 10_001, note(1)]], too_much, "10,?000"),
        ([["times", 1001, tell(other)]], too_much, "1,?000"),
        ([["append", f"log-{at}", 1] for at in range(100)], too_much, "100"),
        ([["append", "no spaces", 1]], bad, "log|name"),
        ([["put", "map", "m", "", 1]], bad, "key"),
        ([["put", "map", "m", "a\0", 1]], bad, "key"),
        ([["put", "map", "m", "k" * 1025, 1]], bad, "key"),
        ([["put", "log", "log", 2, 1]], bad, "number"),
        ([page("log", limit=1001)], bad, "limit"),
        ([["trim", "log", "log", {"limit": 10_001}]], bad, "limit"),
        ([tell("")], bad, "key"),
        ([timer(key, after=1, name="n" * 257)], bad, "name"),
    ):
        assert app.open(key, ["add", 1], *steps).error == error, str(steps)[:100]
        assert re.search(named, app.last_error()), app.last_error()
    assert shared.spare.call(key, "run", [["times", 10_001, note(1)]]).error == too_much
    assert (shared.room(key), shared.notes(key), shared.waiting(key)) == (Row(0, 1), ["kept"], 0)
    assert app.open(key, ["times", 10_000, ["append", "many", 1]]).value == [10_000]
    assert app.open(key, ["put", "map", "m", "k" * 1024, large]).value == [None]


@pytest.mark.slow
def test_m6_a_page_of_large_entries_is_short_and_never_empty_before_the_end(shared: Cluster) -> None:
    key, seen = shared.key(), [0]
    for _ in range(2):
        shared.owner.open(key, ["times", 3, note("x" * (MIB - 2))])
    while found := places(shared.spare.ask(key, *page("log", after=seen[-1])).value):
        assert len(found) < 6
        seen += found
    assert seen == list(range(7))


def stored(cluster: Cluster) -> tuple[int, ...]:
    tables = ("stored_entries", "messages", "ended_lives")
    return tuple(cluster.sql(f"SELECT count(*) FROM {table}")[0][0] for table in tables)


def test_m6_a_deleted_objects_entries_are_hidden_at_once_and_its_successor_inherits_nothing(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    app.run(key, note("old"), ["put", "map", "m", "a", 1])
    app.run(key, note("dropped"), ["delete"])
    assert (shared.room(key), shared.entries(key), shared.entries(key, "m")) == (None, [], [])
    assert shared.spare.ask(key, *page("log")).value == []
    assert app.run(key, ["get", "map", "m", "a"], note("new"), page("log")) == [None, 1, [[1, "new"]]]


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["DELETE FROM objects WHERE key = 'a'", "TRUNCATE objects"], ids=["one", "all"])
def test_m6_sql_ends_a_life_too_also_of_an_object_in_the_cache(fresh: Cluster, store: str, statement: str) -> None:
    app, keeps_other = fresh.boot(), statement.startswith("DELETE")
    for key in "ab":
        app.run(key, ["add", 1], note("old"), ["put", "map", "m", "a", 1])
    fresh.sql(statement if keeps_other or store == "postgres" else "DELETE FROM objects")
    assert (fresh.notes("a"), fresh.notes("b")) == ([], ["old"] * keeps_other)
    assert app.ask("a", *page("log")).value == []
    assert app.run("a", ["add", 1], note("new"), ["get", "map", "m", "a"]) == [1, 1, None]
    assert fresh.entries("a") == [(1, "new")]


@pytest.mark.slow
@pytest.mark.only("python")
def test_m6_the_sweep_removes_what_deleted_objects_had_and_expired_outcomes_and_nothing_else(fresh: Cluster) -> None:
    app = fresh.boot()

    def fill(key: str) -> list[object]:
        steps = ["times", 1500, note("old")], ["put", "map", "m", "a", 1], timer(key, after=HOUR_MS)
        return app.run(key, *steps, once=key)

    for key in "abc":
        fill(key)
    app.run("a", ["delete"])
    app.run("a", note("new"))
    fresh.sql("DELETE FROM objects WHERE key = 'b'")
    fresh.sql(f"UPDATE outcomes SET expires_at = {fresh.database.time(now_ms() - HOUR_MS)} WHERE key = 'b'")

    def is_swept() -> bool:
        return stored(fresh) == (1 + 1501, 1, 0) and not fresh.sql("SELECT 1 FROM outcomes WHERE key = 'b'")

    # A process sweeps once a minute.
    wait_for("the sweep", is_swept, 0.5, patience=60 + PATIENCE)
    assert (fresh.entries("a"), len(fresh.notes("c")), fresh.waiting("c")) == ([(1, "new")], 1500, 1)
    assert fill("c") == [1500, None, None]


@pytest.mark.slow
def test_m6_namespaces_in_one_database_share_no_entries_and_no_messages(fresh: Cluster) -> None:
    app = fresh.boot()
    with fresh.files("fail-a"):
        app.run("a", note("first"), tell("b", ["fail", "a"], ["add", 1]))
        fresh.fails("a")
        fresh.kill_with_children(app)
        app = fresh.boot(namespace="second")
    assert app.run("a", page("log"), note("second"), tell("b", ["add", 10]))[:2] == [[], 1]
    wait_for("the second message", lambda: app.ask("b").value == {"n": 10})
    assert fresh.sql("SELECT namespace FROM messages") == [("leasehold",)]
    assert fresh.sql("SELECT namespace, number FROM entries ORDER BY 1") == [("leasehold", 1), ("second", 1)]


def peak_memory(app: App) -> int:
    """Of the process and its holder, in bytes."""
    statuses = (Path(f"/proc/{pid}/status").read_text() for pid in (app.pid, *children(app.pid)))
    return sum(int(re.search(r"VmHWM:\s*(\d+)", it)[1]) * 1024 for it in statuses)


@pytest.mark.slow
def test_m6_case_97_an_object_with_a_million_entries_loads_in_flat_memory_and_can_be_trimmed(
    fresh: Cluster, store: str
) -> None:
    count, step = 1_000_000, 50_000
    fresh.boot().run("a", note("x" * 100))
    fresh.add_spare()
    digits = "format('%019d', n)" if store == "sqlite" else "lpad(n::text, 19, '0')"
    # On a busy machine, a single statement would outlast its deadline.
    for first in range(2, count, step):
        last = min(first + step - 1, count)
        fresh.sql(
            f"WITH RECURSIVE numbers (n) AS (VALUES ({first}) UNION ALL SELECT n + 1 FROM numbers WHERE n < {last}) "
            f"INSERT INTO stored_entries SELECT life, receipt, bytes, name, 'l' || {digits}, value "
            "FROM (SELECT * FROM stored_entries LIMIT 1) AS sample, numbers"
        )
    fresh.sql(f"""UPDATE lives SET logs = '{{"log": {count}}}'""")
    app = fresh.move()
    app.run("warm", note("a"), page("log"))
    before = peak_memory(app)
    assert app.run("a", note("new"), page("log", reverse=True, limit=1)) == [count + 1, [[count + 1, "new"]]]
    assert app.follow("a", log="log", last=1).take(1) == [(count + 1, "new")]
    for _ in range(2):
        assert app.run("a", ["trim", "log", "log", {"limit": 10_000}]) == [10_000]
    assert places(app.ask("a", *page("log", limit=1)).value) == [20_001]
    # The values alone have 100 MB.
    assert peak_memory(app) - before < 64 * MIB
