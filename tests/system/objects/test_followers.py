"""Reading, watching and following from any process (M7)."""

import pytest

from system.objects.cluster import Cluster, note
from system.objects.front import Front
from system.objects.test_restores import back_up
from testbed.clusters.local import T
from testbed.waiting import wait_for


def lost(cluster: Cluster, key: str, cursor: str) -> str:
    return cluster.spare.follow(key, log="log", after=cursor).line()["error"]


def test_m7_a_follower_gets_each_append_once_from_where_it_asks_and_no_edit(shared: Cluster) -> None:
    app, key = shared.spare, shared.key()
    assert (app.ask(key).value, shared.room(key)) == ({"n": 0}, None)
    early = app.follow(key, log="log")
    app.run(key, *map(note, "abc"), ["append", "other", "x"])
    assert early.take(2) == [(1, "a"), (2, "b")]
    later = [
        it.follow(key, log="log", **start)
        for it in (app, shared.owner)
        for start in ({"after": early.cursor}, {"last": 1})
    ]
    assert [it.take(1) for it in (early, *later)] == [[(3, "c")]] * 5
    app.run(key, ["put", "log", "log", 3, "edited"], ["remove", "log", "log", 1])
    app.run(key, note("d"))
    assert [it.take(1) for it in (early, *later)] == [[(4, "d")]] * 5


@pytest.mark.slow
def test_m7_followers_and_watchers_outlive_moves_and_a_kill_and_hold_no_shard(fresh: Cluster) -> None:
    fresh.boot(lease=2 * T)
    survivor = fresh.add_spare()
    with fresh.worker() as worker:
        followers, watcher = [app.follow("a", log="log") for app in (survivor, worker)], survivor.follow("a")
        assert watcher.line() == {"n": 0}
        for n, event in enumerate((lambda: None, fresh.move, fresh.move, fresh.fail_over), 1):
            event()
            worker.run("a", ["add", 1], note(n), note(-n), timeout=55)
            assert [it.take(2) for it in followers] == [[(2 * n - 1, n), (2 * n, -n)]] * 2
            assert watcher.line() == {"n": n}


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_m7_a_follower_waits_for_a_database_that_is_away_and_a_new_one_is_refused(fresh: Cluster) -> None:
    app = fresh.boot(store_timeout=2)
    app.run("a", note("before"))
    follower = app.follow("a", log="log", tag="a")
    with fresh.holding("a"):
        assert follower.take(1) == [(1, "before")]
        fresh.relay.go_away()
    assert app.follow("a", log="log").line() == {"error": "STORE_UNAVAILABLE"}
    assert app.ask("a", "get", "log", "log", 1).error == (503, "STORE_UNAVAILABLE")
    fresh.relay.away = False
    wait_for("a commit", lambda: app.call("a", "run", [note("after")], once="a").status == 200)
    assert follower.take(1) == [(2, "after")]


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_m7_a_process_asks_once_for_all_its_followers_and_misses_nothing_with_an_answer(
    fresh: Cluster, front: Front
) -> None:
    fresh.owner.run("a", note(1))
    followers = [fresh.spare.follow("a", log="log") for _ in range(20)]
    assert [it.take(1) for it in followers] == [[(1, 1)]] * 20
    fresh.owner.reports("long_polls", 1)
    before = len(front.seen)
    front.planned.append(front.lose_answer)
    for n in (2, 3, 4):
        fresh.owner.run("a", note(n))
        assert [it.take(1) for it in followers] == [[(n, n)]] * 20
    assert (len(front.seen) - before < 10, len(front.planned)) == (True, 0)


@pytest.mark.slow
def test_m7_a_follower_of_only_new_entries_gets_no_old_one_and_ends_with_its_caller(fresh: Cluster) -> None:
    app = fresh.boot()
    app.run("a", note("old"))
    follower = app.follow("a", log="log", last=0)
    app.reports("long_polls", 1)
    app.run("a", note("new"))
    assert follower.take(1) == [(2, "new")]
    app.reports("long_polls", 1)
    follower.close()
    app.reports("long_polls", 0)


@pytest.mark.slow
def test_m7_a_slow_follower_catches_up_by_pages_and_holds_up_nobody(shared: Cluster) -> None:
    app, key = shared.spare, shared.key()
    app.run(key, ["add", 1], note(0))
    with shared.holding(key):
        slow, quick, watcher = app.follow(key, log="log", tag=key), app.follow(key, log="log"), app.follow(key, tag=key)
        expected = quick.take(1)
        assert (slow.take(1), watcher.line()) == (expected, {"n": 1})
        # More answers than a process keeps.
        for turn in range(40):
            app.run(key, ["add", 1], ["times", 30, note(turn)])
            expected += quick.take(30)
    assert slow.take(1200) == expected[1:] == shared.entries(key)[1:]
    assert {"n": 41} in (watcher.line() for _ in range(3))


def test_m7_a_follower_is_told_of_a_deletion_also_when_the_key_has_a_new_object(shared: Cluster) -> None:
    app, key = shared.spare, shared.key()
    app.run(key, ["add", 1], note("old"))
    follower, watcher = app.follow(key, log="log"), app.follow(key)
    assert (follower.take(1), watcher.line()) == ([(1, "old")], {"n": 1})
    app.run(key, ["delete"])
    assert (follower.line(), watcher.line()) == ({"error": "OBJECT_DELETED"}, {"n": 0})
    app.run(key, note("new"), note("newer"))
    assert lost(shared, key, follower.cursor) == "OBJECT_DELETED"
    assert [lost(shared, key, it) for it in ("nonsense", "1-2", "9" * 200)] == ["INVALID_FIELD"] * 3


def test_m7_a_follower_is_told_when_what_it_has_missed_was_trimmed_and_only_then(shared: Cluster) -> None:
    app, key = shared.spare, shared.key()
    app.run(key, *map(note, "abcdef"))
    follower = app.follow(key, log="log")
    first, second, third = [follower.take(1) and follower.cursor for _ in range(3)]
    app.run(key, ["trim", "log", "log", {"before": 3}], ["remove", "log", "log", 4])
    assert lost(shared, key, first) == "LOG_TRIMMED"
    assert app.follow(key, log="log", after=second).take(2) == [(3, "c"), (5, "e")]
    assert app.follow(key, log="log", after=third).take(1) == [(5, "e")]
    assert app.follow(key, log="log").take(1) == [(3, "c")]


@pytest.mark.slow
def test_m7_a_follower_is_told_when_the_database_has_lost_its_entry_also_once_the_number_is_used_again(
    fresh: Cluster,
) -> None:
    app = fresh.boot()
    fresh.add_spare().run("a", note("kept"))
    follower, restore = fresh.spare.follow("a", log="log"), back_up(fresh)
    kept = follower.take(1) and follower.cursor
    app.run("a", note("lost"))
    assert follower.take(1) == [(2, "lost")]
    restore()
    assert follower.line() == {"error": "LOG_REWOUND"}
    assert app.run("a", note("another"), note("third")) == [2, 3]
    assert lost(fresh, "a", follower.cursor) == "LOG_REWOUND"
    assert fresh.spare.follow("a", log="log", after=kept).take(1) == [(2, "another")]


@pytest.mark.slow
def test_m7_a_new_follower_gets_nothing_of_a_deleted_object_from_a_slow_follower_beside_it(fresh: Cluster) -> None:
    app, key = fresh.boot(), fresh.key()
    with fresh.holding(key):
        slow = app.follow(key, log="log", tag=key)
        app.reports("long_polls", 1)
        app.run(key, note("old"))
        assert slow.take(1) == [(1, "old")]
        app.run(key, ["delete"])
        app.reports("long_polls", 0)
        later = app.follow(key, log="log")
        # It must have begun on the empty log.
        app.reports("long_polls", 1)
        app.run(key, note("new"))
        assert later.take(1) == [(1, "new")]
    assert slow.line() == {"error": "OBJECT_DELETED"}
