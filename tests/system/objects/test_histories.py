"""K13: the database changes to another history, in which the same versions have other states."""

import subprocess
import tempfile
import time
from pathlib import Path

import pytest

from system.objects.cluster import Cluster, Row, note
from system.objects.test_holder import Client
from system.objects.test_restores import back_up, reads
from testbed.calls import answer
from testbed.processes import Group
from testbed.stores.postgres import PostgresServer, postgres_server
from testbed.stores.postgres_pair import ROLE, PostgresPair
from testbed.waiting import PATIENCE, wait_for


@pytest.mark.slow
def test_k13_a_commit_on_a_state_of_another_history_conflicts_though_the_versions_are_equal(fresh: Cluster) -> None:
    app, (block, method, same, cached) = fresh.boot(), (fresh.key() for _ in range(4))
    app.run(method, ["add", 1], note("both"))
    for key in (block, same, cached):
        app.change(key, add=1)
    earlier = back_up(fresh)
    app.run(method, ["add", 10])
    # This history counts more writes than the other, so it does not look as if it had lost any.
    for key in (block, cached, *(fresh.key() for _ in range(10))):
        app.change(key, add=10)
    later = back_up(fresh)
    earlier()
    reads(app, block, 1)
    assert [app.change(block, add=100), app.change(cached, add=100), *app.run(method, ["add", 100])] == [101] * 3
    with fresh.holding(block, same, method):
        blocks = [app.begin(key, key, add=1000) for key in (block, same)]
        call = app.begin_call(method, "run_async", [["add", 1000], ["hold", method]])
        app.logs("begun", method)
        later()
    assert answer(blocks[0]).error == (409, "VERSION_CONFLICT")
    assert (answer(blocks[1]).value["n"], answer(call).value[0]) == (1001, 1011)
    assert (fresh.row(block), fresh.room(method)) == (Row(11, 2), Row(1011, 3))
    reads(app, cached, 11)


@pytest.mark.slow
@pytest.mark.only("rust")
def test_k13_no_generation_is_used_on_two_servers(language: str, tmp_path: Path) -> None:
    with postgres_server("fsync=off") as first, Cluster(tmp_path, language, first) as cluster:
        app, second = cluster.boot(), PostgresServer(first.group, "fsync=off", name="second")
        app.change("a", add=1)
        with cluster.holding("a"):
            block = app.begin("a", "a", add=1)
            first.crash()
            subprocess.run(["cp", "-a", first.data, second.data], check=True, timeout=PATIENCE)
            second.start()
            # The shard's record cannot show this, as if the write had been counted in that of another.
            update = """UPDATE leasehold_objects.objects SET state = '{"n": 50, "text": ""}'"""
            subprocess.run([*map(str, second.client("psql")), "-d", "test0", "-c", update], check=True, timeout=PATIENCE)
            cluster.relay.database_port = second.port
        assert answer(block).error == (409, "VERSION_CONFLICT")
        assert app.change("a", add=1) == 51


@pytest.mark.slow
@pytest.mark.only("rust", "sqlite")  # The test brings its own store.
def test_k13_objects_follow_a_promotion_while_the_former_primary_accepts_writes(fresh: Cluster) -> None:
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, Group(folder) as group:
        pair = PostgresPair(group)
        pair.synchronous = False
        pair.start_all()
        hosts = ",".join(f"{it.host}:{it.port}" for it in (pair.primary, pair.replica))
        app = fresh.boot(store=f"postgres://{ROLE}@{hosts}/postgres")
        app.change("a", add=1)
        pair.wait_until_caught_up()
        pair.promote()
        generations = "SELECT min(generation >> 40) > 1 FROM leasehold_objects.shards"
        wait_for("the owner to move", lambda: pair.replica.sql(generations) == "t", 0.2)
        assert app.change("a", add=1) == 2
        versions = "SELECT version FROM leasehold_objects.objects"
        assert [it.sql(versions) for it in (pair.primary, pair.replica)] == ["1", "2"]


@pytest.mark.slow
@pytest.mark.only("python", "sqlite")
def test_k13_an_application_that_is_stalled_at_a_restore_keeps_its_shards_and_hears_of_it_first(fresh: Cluster) -> None:
    client = Client(fresh)
    objects, before, restore = client.connect(), client.have, back_up(fresh)
    assert objects.ask(client.line("commit", version=0, json="1"))["type"] == "committed"
    restore()
    assert objects.receive() == {"type": "drop_cache", "drop": 1}
    time.sleep(4)  # The stall, which is longer than the holder's patience.
    shards = client.claims.ask({"type": "claim", "seen": client.seen, "have": client.have})
    assert (shards.get("own"), shards.get("drop")) == (before, 1)
