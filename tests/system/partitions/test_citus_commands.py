"""Each command that pauses, moves or rewrites shards, while the bank runs.

They come from the utility functions and the DDL in the manual of Citus. Clones, pauses, splits and copies are added from
the SQL interface of 13.2.
"""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from testbed.calls import call
from testbed.checks import Failed
from testbed.stores.partitions import distribute
from testbed.stores.postgres import ROLE
from testbed.stores.sql import Postgres
from testbed.waiting import wait_for

pytestmark = pytest.mark.citus

OBJECTS, RESULTS = "leasehold_partitions.objects", "leasehold_partitions.results"
MODES = ("force_logical", "block_writes")
OUR_REFUSAL = "Leasehold needs these tables as they are"
WAITING = "SELECT pid FROM pg_stat_activity WHERE application_name = 'leasehold-objects' AND wait_event_type = 'Lock'"


def on_shard(function, arguments, table=OBJECTS, partition=0):
    """`here` is the worker of that partition's shard, and `there` is another."""
    return f"""SELECT {function}(shardid, {arguments}) FROM (
        SELECT shardid, shardminvalue, here.nodeid AS here, there.nodeid AS there
        FROM pg_dist_shard JOIN pg_dist_placement USING (shardid) JOIN pg_dist_node here USING (groupid), pg_dist_node there
        WHERE shardid = get_shard_id_for_distribution_column('{table}', {partition})
            AND there.groupid NOT IN (0, here.groupid) LIMIT 1
    ) shard"""


def colocate(table, other):
    return f"SELECT update_distributed_table_colocation('{table}', '{other}')"


# `{worker}` is the address of the second worker.
ALLOWED = {
    "move": [on_shard("citus_move_shard_placement", f"here, there, '{it}'") for it in MODES],
    "split": [
        on_shard("citus_split_shard_by_split_points", f"ARRAY[shardminvalue], ARRAY[here, there], '{it}'") for it in MODES
    ],
    # In Citus 13.2.2, a logical split within one node never ends under load, for any table.
    "isolate": [f"SELECT isolate_tenant_to_new_shard('{OBJECTS}', 0, 'CASCADE', 'block_writes')"],
    "rebalance": [
        "SELECT citus_drain_node({worker}, 'block_writes')",
        "SELECT citus_disable_node({worker}, synchronous => true)",
        "SELECT citus_activate_node({worker})",
        "SELECT citus_remove_node({worker})",
        "SELECT citus_add_node({worker})",
        "SELECT citus_rebalance_start()",
        "SELECT citus_rebalance_stop()",
        "SELECT citus_rebalance_start()",
        "SELECT citus_rebalance_wait()",
    ],
    "colocation": [colocate(RESULTS, "none"), colocate(RESULTS, OBJECTS)],
    "metadata": [
        "SELECT start_metadata_sync_to_all_nodes()",
        "SELECT citus_create_restore_point('point')",
        f"SELECT truncate_local_data_after_distributing_table('{OBJECTS}')",
        "SELECT remove_local_tables_from_metadata()",
    ],
    "ddl": [
        f"CREATE INDEX by_version ON {OBJECTS} (version)",
        f"REINDEX TABLE {OBJECTS}",
        f"VACUUM FULL {OBJECTS}",
        f"ALTER TABLE {OBJECTS} ADD note int",
        f"ALTER TABLE {OBJECTS} ALTER note TYPE bigint",
    ],
}

REFUSED = {
    f"SELECT alter_distributed_table('{OBJECTS}', shard_count => 4, cascade_to_colocated => true)": OUR_REFUSAL,
    f"SELECT alter_distributed_table('{RESULTS}', distribution_column => 'key')": OUR_REFUSAL,
    f"SELECT undistribute_table('{OBJECTS}', cascade_via_foreign_keys => true)": OUR_REFUSAL,
    "SELECT undistribute_table('leasehold_partitions.partitions')": OUR_REFUSAL,
    f"SELECT alter_table_set_access_method('{RESULTS}', 'columnar')": OUR_REFUSAL,
    f"SELECT create_distributed_table('{RESULTS}', 'key')": "already distributed",
    f"SELECT create_distributed_table_concurrently('{RESULTS}', 'key')": "already distributed",
    f"SELECT create_reference_table('{RESULTS}')": "already distributed",
    f"SELECT citus_add_local_table_to_metadata('{RESULTS}')": "already distributed",
    "SELECT citus_schema_distribute('leasehold_partitions')": "cannot have distributed tables",
    "SELECT citus_schema_undistribute('leasehold_partitions')": "not distributed",
    "SELECT citus_schema_move('leasehold_partitions', {worker})": "not a distributed schema",
    on_shard("citus_copy_shard_placement", "here, there"): "streaming replicated",
    "SELECT citus_disable_node({worker}, synchronous => true)": "only shard placement",
    "SELECT citus_remove_node({worker})": "only shard placement",
}


@pytest.fixture
def running(shop):
    for worker in shop.server.workers:
        # A split needs the plugin of Citus, which recent releases of PostgreSQL load only if it is listed.
        if worker.sql("SELECT current_setting('output_plugin_libraries', true)"):
            worker.sql("ALTER SYSTEM SET output_plugin_libraries = pgoutput, citus")
            worker.sql("SELECT pg_reload_conf()")
    distribute(shop.store)
    shop.start("a")
    return shop


def administer(shop, command):
    """PostgreSQL may end either side of a deadlock between a command and a write."""

    def attempt():
        try:
            return [shop.sql(command.format(worker=shop.server.workers[1].address))]
        except Failed as failure:
            if "deadlock" not in str(failure):
                raise
            return None

    wait_for(command, attempt)


@pytest.mark.parametrize("commands", ALLOWED)
def test_d7_the_bank_is_exact_through_each_command(running, commands):
    with running.bank(with_faults=True) as callers:
        for command in ALLOWED[commands]:
            administer(running, command)
            callers.make(50)


def test_d7_each_command_that_would_take_a_partition_apart_is_refused(running):
    running.sql("CREATE EXTENSION IF NOT EXISTS citus_columnar")
    with running.bank(with_faults=True) as callers:
        for command, why in REFUSED.items():
            with pytest.raises(Failed, match=why):
                administer(running, command)
            callers.make(20)


def test_d7_the_bank_is_exact_while_a_clone_is_promoted(running):
    clone = (worker := running.server.workers[0]).start_replica()
    node = running.sql(f"SELECT citus_add_clone_node({clone.address}, {worker.address})")
    with running.bank(with_faults=True):
        running.sql(f"SELECT citus_promote_clone_and_rebalance({node})")
    assert running.server.partitions_on(clone, running.database)


def test_d7_the_bank_is_exact_through_a_switchover_that_leaves_the_former_worker_running(running):
    new = (worker := running.server.workers[0]).start_replica()
    with running.bank(with_faults=True), contextlib.closing(Postgres(running.store)) as session:
        session.sql("BEGIN")
        session.sql(f"SELECT citus_update_node(nodeid, {new.address}) FROM pg_dist_node WHERE nodeport = {worker.port}")
        end = worker.sql("SELECT pg_current_wal_flush_lsn()")
        wait_for("the replica", lambda: new.sql(f"SELECT pg_last_wal_replay_lsn() >= '{end}'") == "t")
        new.promote()
        wait_for("a write to wait", lambda: running.sql(WAITING))
        session.sql("COMMIT")


def test_d7_a_partition_takes_no_write_while_one_of_its_tables_is_on_another_worker(running):
    move = on_shard("citus_move_shard_placement", "here, there", "leasehold_partitions.stored_entries")
    with running.bank(with_faults=True):
        running.sql(colocate("leasehold_partitions.stored_entries", "none"))
        running.sql(move)
        running.units["a"].await_output("the tables of partition 0 are on different nodes")
        running.sql(move)
        running.sql(colocate("leasehold_partitions.stored_entries", OBJECTS))


def distribute_without_guards(shop):
    """As 0.1.4 has left a database."""
    distribute(shop.store)
    shop.sql("DROP FUNCTION IF EXISTS leasehold_partitions.refuse_rewrite CASCADE")


def has_guards(shop):
    return shop.sql("SELECT to_regclass('leasehold_partitions.rewrite_guard')")


def test_d7_an_executor_adds_the_guards_to_an_older_database(shop):
    distribute_without_guards(shop)
    shop.start("a")
    wait_for("the guards", lambda: has_guards(shop), 0.5)
    with pytest.raises(Failed, match=OUR_REFUSAL):
        administer(shop, f"SELECT undistribute_table('{RESULTS}')")


def test_d7_the_writes_of_a_role_that_cannot_add_the_guards_wait_for_a_pause_and_a_rewrite(shop):
    distribute_without_guards(shop)
    shop.sql("CREATE ROLE service LOGIN IN ROLE pg_read_all_data, pg_write_all_data")
    shop.sql(f"GRANT CREATE ON DATABASE {shop.database} TO service")
    owner, shop.store = shop.store, shop.store.replace(f"//{ROLE}@", "//service@")
    shop.start("a")
    shop.store, unit = owner, shop.units["a"]
    unit.await_output("`shard-manager objects distribute` as their owner")
    with ThreadPoolExecutor() as threads, shop.paused(*shop.server.workers):
        count = threads.submit(call, unit.public, "POST /counters/a")
        unit.await_output("lock timeout")
        assert shop.sql(f"SELECT key FROM {OBJECTS}") == ""
    assert count.result().value == 1
    with shop.bank(with_faults=True):
        administer(shop, f"SELECT alter_distributed_table('{OBJECTS}', shard_count => 64, cascade_to_colocated => true)")
        distribute(owner)
    assert has_guards(shop)
