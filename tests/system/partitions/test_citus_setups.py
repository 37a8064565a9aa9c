"""Copies, failovers, passwords and weak settings of the nodes of Citus. The steps are read from deploy/citus."""

import contextlib
import re
import time

import pytest

from system.partitions.bank_units import SERVICE
from testbed.calls import call
from testbed.clusters.units import LocalUnits
from testbed.commands import attempt, run
from testbed.paths import ROOT
from testbed.processes import frozen
from testbed.stores.partitions import DISTRIBUTE, distribute
from testbed.stores.postgres import PROGRAMS, ROLE, postgres_url
from testbed.waiting import wait_for
from testbed.workloads.bank_callers import read_stored
from testbed.workloads.bank_judge import check_messages, check_rows

pytestmark = pytest.mark.citus

REFUSAL = "give it its own workers with citus_update_node"
NAMES = ("db", "worker-1", "worker-2")
# On the coordinator: how many sessions have held a shard's lock for writing for some seconds.
HANGING_WRITES = """SELECT count(*) FROM pg_locks JOIN pg_stat_activity USING (pid)
    WHERE locktype = 'advisory' AND application_name = 'leasehold-objects' AND xact_start < now() - interval '3 seconds'"""


def follow_guide(url, file, nodes):
    """Runs a file of deploy/citus, with the addresses of `nodes` for their names."""
    script = re.sub(r"'([\w-]+)', 5432", lambda it: nodes[it[1]].address, (ROOT / "deploy/citus" / file).read_text())
    run(PROGRAMS / "psql", "-X", "-v", "ON_ERROR_STOP=1", url, stdin=script.replace("'postgres'", f"'{ROLE}'"))


def nodes_of(shop):
    return dict(zip(NAMES, (shop.server, *shop.server.workers), strict=True))


def start_copies(shop, *settings):
    return {f"copy-{name}": it.start_replica(*settings) for name, it in nodes_of(shop).items()}


def count(unit, key):
    return call(unit.public, f"POST /counters/{key}")


def test_d7_u10_a_copy_is_refused_until_it_has_workers_of_its_own(shop, tmp_path):
    distribute(shop.store)
    shop.start("a")
    assert count(shop.units["a"], "ann").value == 1
    for node in (copies := start_copies(shop)).values():
        node.promote()
    records = "SELECT DISTINCT epoch, writer FROM leasehold_partitions.shards ORDER BY 1, 2"
    with LocalUnits(tmp_path, postgres_url(copies["copy-db"].port, shop.database), shards=shop.shards) as staging:
        staging.sql("DROP SCHEMA leasehold CASCADE")
        before, unit = shop.sql(records), staging.up("staging", *SERVICE)
        unit.await_output(REFUSAL)
        assert not unit.is_ready() and shop.sql(records) == before
        shop.start("b")
        assert REFUSAL not in shop.units["b"].output()
        follow_guide(staging.store, "separate-copy.sql", nodes_of(shop) | copies)
        assert count(unit.await_ready(), "ann").value == 2
    assert shop.sql("SELECT state FROM leasehold_objects.objects") == "1"
    for worker in shop.server.workers:
        known = worker.sql_in(shop.database, "SELECT nodeport FROM pg_dist_node").split()
        assert set(known) == {str(it.port) for it in nodes_of(shop).values()}


def test_d7_u10_a_copy_that_starts_without_its_workers_is_refused_when_it_reaches_those_of_the_original(shop, tmp_path):
    distribute(shop.store)
    shop.start("a")
    (copy := shop.server.start_replica()).promote()
    with LocalUnits(tmp_path, postgres_url(copy.port, shop.database), shards=shop.shards) as staging:
        staging.sql("INSERT INTO pg_dist_poolinfo SELECT nodeid, 'dbname=absent' FROM pg_dist_node")
        unit = staging.up("staging", *SERVICE).await_ready()
        staging.sql("DELETE FROM pg_dist_poolinfo")
        wait_for("the refusal", lambda: count(unit, "ann").status != 503 or REFUSAL in unit.output(), 0.5)
        assert shop.sql("SELECT key FROM leasehold_objects.objects") == ""
    assert count(shop.units["a"], "ann").value == 1


def test_d7_a_failover_serves_although_the_workers_keep_the_sessions_of_the_former_coordinator(shop):
    distribute(shop.store)
    new, port = shop.server.start_replica(), shop.server.port
    shop.store = shop.store.replace(f":{port}/", f":{port},{new.host}:{new.port}/")
    shop.start("a")
    unit = shop.units["a"]
    assert count(unit, "ann").value == 1
    with frozen(shop.server.process):
        new.promote()
        wait_for("the next count", lambda: count(unit, "ann").status == 200, 0.5)
    assert int(new.sql_in(shop.database, "SELECT state FROM leasehold_objects.objects")) > 1


@pytest.mark.parametrize("can_be_killed", [True, False], ids=["killed", "coordinator restarted"])
def test_d4_by_the_guide_the_bank_is_exact_through_the_failover_of_a_frozen_worker(shop, can_be_killed):
    distribute(shop.store)
    old = shop.server.workers[0]
    partitions = shop.server.partitions_on(old, shop.database)
    new = old.start_replica()
    old.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
    old.sql("SELECT pg_reload_conf()")
    wait_for("a synchronous replica", lambda: old.sql("SELECT sync_state FROM pg_stat_replication") == "sync")
    shop.start("a")

    with contextlib.ExitStack() as faults, shop.bank(with_faults=True) as callers:
        faults.enter_context(frozen(old.process))
        wait_for("a write that hangs", lambda: shop.sql(HANGING_WRITES) != "0", 0.5)

        began = time.monotonic()
        if can_be_killed:
            old.kill()
        else:
            shop.server.crash()
            shop.server.start()
        new.promote()
        follow_guide(shop.store, "fail-over.sql", {"worker-1": old, "replica-1": new})
        updated = time.monotonic()

        key = shop.new_key(partitions)
        wait_for("the partition to serve", lambda: count(shop.units["a"], key).status == 200, 0.2)
        print(f"the steps took {updated - began:.1f} s, and it served {time.monotonic() - updated:.1f} s later")
        callers.make(100)
    assert shop.server.partitions_on(new, shop.database) == partitions


def test_d5_distribute_names_a_worker_that_it_cannot_reach_and_its_error(shop):
    healthy, away = shop.server.workers
    away.crash()
    refused = attempt(*DISTRIBUTE, shop.store)
    print(refused.stderr)
    assert refused.returncode == 78
    assert f"the worker {away.host}:{away.port} cannot be used" in refused.stderr
    assert "Connection refused" in refused.stderr and f":{healthy.port}" not in refused.stderr
    away.start()
    distribute(shop.store)


def test_d7_a_restore_point_of_a_running_bank_is_exact(shop):
    distribute(shop.store)
    copies = start_copies(shop, "recovery_target_name=nightly", "recovery_target_action=promote")
    shop.start("a")
    with shop.bank():
        follow_guide(shop.store, "restore-point.sql", {})
    shop.stop("a")
    wait_for("the restore", lambda: all(it.sql("SELECT pg_is_in_recovery()") == "f" for it in copies.values()))
    shop.store = postgres_url(copies["copy-db"].port, shop.database)
    follow_guide(shop.store, "separate-copy.sql", nodes_of(shop) | copies)
    shop.start("b")
    stored = read_stored(shop.store)
    assert stored.ledgers and [*check_rows(stored), *check_messages(stored)] == []


def test_d7_warnings_about_durability_name_each_worker_also_one_that_is_added(shop):
    def await_warning(worker, words):
        def is_logged():
            return any(words in it and f"{worker.host}:{worker.port}" in it for it in unit.output().splitlines())

        wait_for(f"{words!r} for {worker.name}", is_logged, 0.5)

    distribute(shop.store)
    (weak := shop.server.workers[1]).sql("ALTER SYSTEM SET synchronous_commit = local")
    weak.sql("SELECT pg_reload_conf()")
    weak.sql("ALTER SYSTEM SET synchronous_standby_names = absent")
    weak.sql("SELECT pg_reload_conf()")
    unit = shop.up("a", *SERVICE).await_ready()
    await_warning(weak, "synchronous_commit is local")
    shop.server.add(shop.server.start_worker(), shop.database)
    shop.sql("SELECT rebalance_table_shards(shard_transfer_mode => 'block_writes')")
    for worker in shop.server.workers:
        await_warning(worker, "fsync is off")
    assert unit.output().count("synchronous_commit is local") == 1


def test_d5_the_guide_works_when_the_nodes_ask_for_passwords(shop):
    def url(node, login=f"{ROLE}:ADMIN_PASSWORD"):
        return postgres_url(node.port, "guide").replace(f"//{ROLE}@", f"//{login}@")

    nodes = dict(zip(("db", "worker-1", "worker-3"), nodes_of(shop).values(), strict=True))
    for node in nodes.values():
        node.sql(f"ALTER ROLE {ROLE} PASSWORD 'ADMIN_PASSWORD'; CREATE ROLE visits LOGIN PASSWORD 'PASSWORD'")
        node.sql("CREATE DATABASE guide OWNER visits")
        node.admit("host all all samenet scram-sha-256")
        node.sql("SELECT pg_reload_conf()")
        follow_guide(url(node), "prepare-node.sql", nodes)
    follow_guide(url(shop.server), "register-nodes.sql", nodes)
    shop.store = url(shop.server, "visits:PASSWORD")
    distribute(shop.store, "--partitions", 2)
    shop.start("a")
    with shop.bank(with_faults=True):
        follow_guide(url(shop.server), "add-and-remove.sql", nodes)
    assert shop.sql("SELECT DISTINCT nodeport FROM pg_dist_shard_placement") == str(nodes["worker-3"].port)
