"""Only the owner reads and writes (K2)."""

import pytest

from system.objects.cluster import Cluster, Row
from testbed.calls import answer
from testbed.clusters.local import T
from testbed.waiting import wait_for


def test_k2_the_epoch_is_acquired_before_a_load_and_a_former_owner_serves_nothing(shared: Cluster) -> None:
    former, key = shared.owner, shared.key()
    former.change(key, add=1)
    app = shared.move()
    assert app.n(key) == 1
    assert shared.sql("SELECT epoch FROM shards WHERE shard = 0") == [(app.held()[0],)]
    assert all(it.is_not_mine for it in (former.read(key), former.turn(key), former.turn(key, add=1)))


def test_k2_a_commit_checks_the_rows_version(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    assert app.n(key) == 0
    shared.insert(key, '{"n":50,"text":""}')
    assert app.turn(key, add=1, once="r").error == (409, "VERSION_CONFLICT")
    assert app.change(key, add=1, once="r") == 51
    for steps in ({"add": 1}, {"delete": True}):
        shared.sql("UPDATE objects SET version = version + 1 WHERE key = $1", key)
        assert app.turn(key, **steps).error == (409, "VERSION_CONFLICT")
        assert app.change(key) == shared.row(key).n == 51


@pytest.mark.slow
@pytest.mark.parametrize(
    "change", ["epoch = epoch + 5", "writer = '00000000-0000-4000-8000-000000000001'"], ids=["epoch", "writer"]
)
def test_k2_a_commit_checks_the_fence_and_a_lost_shard_fails_only_its_keys(fresh: Cluster, change: str) -> None:
    app, lost, others = fresh.boot(), fresh.key(0), [fresh.key(1) for _ in range(6)]
    for key in (lost, *others):
        app.change(key, add=1)
    with fresh.writers_blocked():
        # If the change were visible already, the owner could notice it and get a new epoch before the turn begins.
        [(recorded,)] = fresh.sql(f"UPDATE shards SET {change} WHERE shard = 0 RETURNING epoch")
        *turns, fenced = [app.begin(key, key, add=1) for key in (*others, lost)]
    assert answer(fenced).status == 504
    assert {answer(it).value["n"] for it in turns} == {2}
    assert fresh.row(lost) == Row(1, 1)
    wait_for("a higher epoch", lambda: app.held().get(0, 0) > recorded)
    assert app.change(lost, add=10) == 11


@pytest.mark.only("postgres")
def test_k2_commits_of_different_keys_share_a_transaction(shared: Cluster) -> None:
    app, keys = shared.owner, [shared.key(number % 2) for number in range(20)]
    assert {app.n(key) for key in keys} == {0}
    with shared.writers_blocked():
        turns = [app.begin(key, key, add=1) for key in keys]
    assert {answer(it).value["n"] for it in turns} == {1}
    assert len(shared.sql("SELECT DISTINCT xmin::text FROM objects WHERE key = ANY($1)", keys)) <= len(keys) / 2


@pytest.mark.slow
def test_k2_a_value_that_the_database_refuses_fails_only_its_key(fresh: Cluster, store: str) -> None:
    app, keys = fresh.boot(), [*"abcdef", "bad", *"ghi"]
    assert {app.n(key) for key in keys} == {0}
    fresh.sql(
        "ALTER TABLE objects ADD CHECK (key <> 'bad')"
        if store == "postgres"
        else "CREATE TRIGGER bad BEFORE INSERT ON objects WHEN new.key = 'bad' BEGIN SELECT raise(ABORT, 'no'); END"
    )
    with fresh.writers_blocked():
        turns = {key: app.begin(key, key, add=1, once="r") for key in keys}
    expected = (409, "CONSTRAINT_VIOLATED") if store == "postgres" else (500, "INVALID_STATE")
    assert answer(turns.pop("bad")).error == expected
    assert {answer(it).value["n"] for it in turns.values()} == {1}
    assert (app.n("bad"), fresh.sql("SELECT key FROM results WHERE key = 'bad'")) == (0, [])


@pytest.mark.slow
def test_k2_k3_an_owner_that_was_frozen_past_its_lease_neither_reads_nor_commits(fresh: Cluster) -> None:
    former = fresh.boot(lease=T)
    for key in ("read", "changed", "unchanged"):
        former.change(key, add=1)
    processes = [former, *map(fresh.adopt, former.children())]
    with fresh.holding("changed", "unchanged"):
        turns = [former.begin("changed", "changed", add=100), former.begin("unchanged", "unchanged")]
        with fresh.writers_blocked():  # so that it is not frozen with SQLite's lock
            for process in processes:
                process.freeze()
    app = fresh.replace_owner()
    fresh.admin("rebalance", "pause")
    assert app.change("read", add=1) == 2
    read = former.send("read", "read")
    for process in processes:
        process.thaw()
    assert answer(read).is_not_mine
    assert [answer(it).status for it in turns] == [504, 504]
    assert fresh.row("changed") == Row(1, 1)


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_k2_an_owner_that_is_frozen_during_a_commit_does_not_block_its_successor(fresh: Cluster) -> None:
    former, fault = fresh.boot(lease=T), fresh.relay.plan("delay", "marked")
    pending = former.send("turn", "a", add=1, text="marked", once="r")
    fault.wait()
    for process in (former, *map(fresh.adopt, former.children())):
        process.freeze()
    fault.resume.set()
    app = fresh.replace_owner()
    assert [app.change("a", add=1, once="r"), app.change("a", add=1)] == [1, 2]
    pending.close()


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_k2_a_dead_owners_commit_cannot_land_after_its_successor_has_read(fresh: Cluster) -> None:
    former, fault = fresh.boot(lease=T), fresh.relay.plan("withhold", "marked", outage=True)
    pending = former.send("turn", "a", add=1, text="marked")
    fault.wait()
    for process in (former, *map(fresh.adopt, former.children())):
        process.kill()
    pending.close()
    fresh.relay.away = False
    assert fresh.replace_owner().n("a") == 0
    assert fresh.relay.deliver(fault) == []
    assert fresh.row("a") is None
