"""A service under `up` on a database with partitions."""

import re
from collections import defaultdict

import pytest

from system.partitions.bank_units import PARTITIONS
from testbed.calls import call
from testbed.stores.partitions import distribute
from testbed.waiting import wait_for


def test_d1_d6_no_transaction_touches_two_partitions_while_messages_tasks_alarms_and_followers_work(shop):
    distribute(shop.store)
    nodes = getattr(shop.server, "workers", [shop.server])
    for node in nodes:
        node.sql_in(shop.database, "SELECT pg_create_logical_replication_slot('changes', 'test_decoding')")
    shop.start("a", "b")
    with shop.bank():
        keys = sorted(shop.new_key([it]) for it in range(PARTITIONS))
        assert all(call(shop.units["a"].public, f"POST /counters/{key}").value == 1 for key in keys)
        shop.admin("objects", "delete", "counter", keys.pop())
        assert call(shop.units["b"].public, "GET /counters").value == keys
        assert [it["key"] for it in shop.report("objects", "list", "counter")["objects"]] == keys

    touched = defaultdict(set)
    for node in nodes:
        changes = node.sql_in(shop.database, "SELECT xid, data FROM pg_logical_slot_get_changes('changes', NULL, NULL)")
        for transaction, partition in re.findall(r"(?m)^(\d+)\|table leasehold_partitions.* partition\[integer\]:(\d+)", changes):
            touched[node.name, transaction].add(int(partition))
    assert set(map(tuple, touched.values())) == {(it,) for it in range(PARTITIONS)}


def test_d4_a_partition_that_is_locked_is_named_and_costs_the_others_nothing(shop):
    distribute(shop.store)
    shop.start("a")
    requests = [f"POST /counters/{shop.new_key([it])}" for it in range(PARTITIONS)]

    def add(requests):
        return {call(shop.units["a"].public, it).value for it in requests}

    assert add(requests) == {1}
    with shop.locked(0):
        wait_for("status to name it", lambda: shop.partitions_away() == {0}, 1)
        assert add(requests[1:]) == {2}
    wait_for("its return", lambda: not shop.partitions_away(), 1)
    assert add(requests[:1]) == {2}


@pytest.mark.slow
def test_d8_each_partition_has_one_executor_also_after_a_rollout(shop):
    distribute(shop.store, "--partitions", 3)
    shop.start(*"abc")
    shop.await_grouping(3, pairs=3)
    for old, new in zip("abc", "def", strict=True):
        shop.start(new)
        shop.stop(old)
    with shop.bank():
        shop.await_grouping(3, pairs=3)


@pytest.mark.slow
def test_x10_a_kind_that_is_not_declared_is_found_in_any_partition(shop):
    distribute(shop.store)
    shop.start("a")
    assert call(shop.units["a"].public, f"POST /counters/{shop.new_key([PARTITIONS - 1])}").value == 1
    shop.sql("UPDATE leasehold_partitions.objects SET kind = 'former' WHERE kind = 'counter'")
    wait_for("status to name it", lambda: any("declared: former" in it for it in shop.report("status")["notes"]), 1)
