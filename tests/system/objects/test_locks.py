"""What other transactions hold up on PostgreSQL: an import, a correction, a dump (K2)."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from system.objects.cluster import Cluster, note, shard_of, start
from testbed.calls import answer
from testbed.marks import slow
from testbed.stores.partitions import distribute

pytestmark = pytest.mark.only("python", "postgres")

# Each stops the next commit of the room `a`, which appends an entry under the idempotency key `r`.
STATEMENTS = {
    "entry": "INSERT INTO stored_entries SELECT life, 1, 1, 'log', 'l0000000000000000002', '1' {partition} FROM lives",
    "life": "UPDATE lives SET logs = logs",
    "outcome": "INSERT INTO outcomes SELECT namespace, kind, key, 'key:run:r', '1', now() {partition} FROM lives",
}


def in_partitions(cluster: Cluster) -> None:
    distribute(cluster.store)
    cluster.sql("SET search_path = leasehold_partitions, leasehold_objects")


def others_commit(cluster: Cluster) -> None:
    """Many callers of the locked key's shard at once, so that some share its batches."""
    with ThreadPoolExecutor(8) as callers:
        keys = [cluster.key(shard_of("a")) for _ in range(200)]
        assert set(callers.map(lambda key: cluster.owner.change(key, add=1), keys)) == {1}
    assert "the store of objects fails" not in cluster.owner.log.read_text()


@pytest.mark.parametrize("has_partitions", [False, slow(True)])
def test_k2_an_open_insert_holds_up_only_its_key_which_then_builds_on_it(fresh: Cluster, has_partitions: bool) -> None:
    if has_partitions:
        in_partitions(fresh)
    app, shard = fresh.boot(), shard_of("a")
    app.run("other", note("makes the tables"))
    fresh.sql("BEGIN")
    row = f"""'leasehold', 'room', 'a', {shard}, 1, '{{"n":5,"text":""}}'"""
    columns = "namespace, kind, key, shard, version, state"
    if has_partitions:
        columns += ", partition"
        row += f", {shard}"
    fresh.sql(f"INSERT INTO objects ({columns}) VALUES ({row})")
    waiting = app.begin_call("a", "run", [["add", 1]])
    others_commit(fresh)
    fresh.sql("COMMIT")
    assert answer(waiting).value == [6]


@pytest.mark.slow
@pytest.mark.parametrize("has_partitions", [False, True])
@pytest.mark.parametrize("row", STATEMENTS)
def test_k2_an_open_write_to_another_table_holds_up_only_its_key(fresh: Cluster, row: str, has_partitions: bool) -> None:
    if has_partitions:
        in_partitions(fresh)
    fresh.boot().run("a", note("first"))
    fresh.sql("BEGIN")
    fresh.sql(STATEMENTS[row].format(partition=", partition" if has_partitions else ""))
    waiting = fresh.owner.begin_call("a", "run", [note("second")], once="r")
    others_commit(fresh)
    assert fresh.notes("a").count("second") == 0
    fresh.sql("ROLLBACK")
    assert answer(waiting).value == [2]


def begin_dump(cluster: Cluster) -> None:
    """Takes the lock that pg_dump takes."""
    cluster.sql("BEGIN")
    cluster.sql("LOCK TABLE messages IN ACCESS SHARE MODE")


def test_j7_the_first_task_of_a_new_database_runs_during_a_dump(fresh: Cluster) -> None:
    fresh.boot().run("other", note("makes the tables"))
    begin_dump(fresh)
    fresh.owner.begin_task("a")
    assert fresh.final_notes("a") == ["begun 1", "ended 1", "result 1"]


@pytest.mark.slow
def test_j7_the_first_task_of_an_older_database_waits_for_a_dump_and_other_calls_go_on(fresh: Cluster) -> None:
    fresh.boot().run("other", note("makes the tables"))
    fresh.sql("ALTER TABLE messages DROP COLUMN task")
    begin_dump(fresh)
    waiting = fresh.owner.begin_call("a", "run", [start("single", "a")])
    others_commit(fresh)
    fresh.sql("COMMIT")
    assert answer(waiting).status == 200
    assert fresh.final_notes("a") == ["begun 1", "ended 1", "result 1"]
