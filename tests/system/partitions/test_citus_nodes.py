"""Workers of Citus are added, drained, paused, killed and frozen."""

import contextlib
import functools
import os
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from testbed.calls import call
from testbed.commands import run
from testbed.paths import ROOT
from testbed.processes import frozen
from testbed.repeating import repeating
from testbed.stores.partitions import distribute, kill_conversion
from testbed.stores.postgres import PROGRAMS, postgres_url
from testbed.waiting import PATIENCE, wait_for

pytestmark = pytest.mark.citus

OUTAGE_S = 60


@contextlib.contextmanager
def killed(node):
    node.kill()
    yield
    node.process.exit_code()
    node.start()


@contextlib.contextmanager
def without_replica(node):
    """It reads, and no commit ends."""

    def wait_for_replicas(names):
        node.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
        node.sql("SELECT pg_reload_conf()")

    wait_for_replicas("absent")
    yield
    wait_for_replicas("")


FAULTS = {"killed": killed, "frozen": lambda node: frozen(node.process), "without replica": without_replica}


def move_data(shop, function):
    subprocess.run([PROGRAMS / "psql", shop.store, "-c", f"SELECT {function}"], check=True, timeout=10 * PATIENCE)


def test_d2_the_conformance_suite_of_stores_passes(shop):
    print(shop.sql("SELECT citus_version()"))
    distribute(shop.store, "--partitions", 2)
    tests = "package(leasehold-persistence) & test(/^partitions::/)"
    command = ["cargo", "nextest", "run", "--locked", "--workspace", "--tests", "--test-threads=1", "-E", tests]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"CITUS_DATABASE_TO_EMPTY": shop.store}, check=True, timeout=3600)


def test_d3_d5_the_bank_is_exact_through_kills_and_freezes_while_a_third_worker_takes_its_share(shop):
    citus = shop.server
    distribute(shop.store)
    shop.start(*"abc")
    with shop.bank(with_faults=True) as callers, ThreadPoolExecutor() as threads:
        citus.add(third := citus.start_worker(), shop.database)
        rebalance = threads.submit(move_data, shop, "rebalance_table_shards()")
        shop.kill_and_restart("b")
        with frozen(shop.units["c"]):
            time.sleep(15)
        rebalance.result()
        assert len(citus.partitions_on(third, shop.database)) >= 2
        for fault in (killed(third), frozen(citus.workers[0].process), killed(citus)):
            callers.make(100)
            with fault:
                time.sleep(12)


def test_d5_no_call_fails_and_no_commit_is_lost_while_a_worker_is_drained(shop):
    distribute(shop.store)
    shop.start("a")
    worker = shop.server.workers[0]
    counts = {shop.new_key([it]): 0 for it in shop.server.partitions_on(worker, shop.database) for _ in range(2)}

    def count(key):
        counts[key] += 1
        assert call(shop.units["a"].public, f"POST /counters/{key}").value == counts[key]

    with repeating(*(functools.partial(count, key) for key in counts), pause=0):
        move_data(shop, f"citus_drain_node({worker.address})")
    assert not shop.server.partitions_on(worker, shop.database)
    assert shop.sql("SELECT sum(version) FROM leasehold_objects.objects") == str(sum(counts.values()))


@pytest.mark.parametrize("fault", [*FAULTS, "paused"])
def test_d4_a_worker_that_is_away_for_a_minute_costs_only_its_partitions(shop, fault):
    distribute(shop.store)
    shop.start(*"abc")
    away, healthy = (shop.server.partitions_on(it, shop.database) for it in shop.server.workers)
    addresses, took = [it.public for it in shop.running()], []

    def ask(request):
        began, value = time.monotonic(), call(random.choice(addresses), request).value
        took.append(time.monotonic() - began)
        return value

    def run_a_job():
        ask(shop.new_job(shop.new_key(healthy), to := shop.new_key(healthy)))
        wait_for("its alarm", lambda: "alarm" in ask(f"GET /jobs/{to}"), 0.1, OUTAGE_S / 2)

    def send_to_the_absent():
        ask(shop.new_job(shop.new_key(healthy), shop.new_key(away)))

    def call_the_absent():
        request = shop.new_job(shop.new_key(away), shop.new_key(healthy))
        wait_for("its return", lambda: call(random.choice(addresses), request).status == 200, 0.5, 3 * OUTAGE_S)

    with repeating(run_a_job, run_a_job, send_to_the_absent, *[call_the_absent] * 4, pause=0.2):
        run_a_job()
        with FAULTS.get(fault, shop.paused)(shop.server.workers[0]):
            end = time.monotonic() + OUTAGE_S
            wait_for("status to name the partitions", lambda: shop.partitions_away() == away, 1)
            shop.start("d")
            addresses.append(shop.units["d"].public)
            time.sleep(max(5, end - time.monotonic()))
    shop.check_jobs()
    wait_for("status to be well", lambda: shop.run("status").returncode == 0, 1)
    print(f"none of {len(took)} calls to healthy partitions failed; the slowest took {max(took):.1f} s")


def test_d4_a_task_whose_end_waits_for_its_partition_leaves_its_slot_to_the_others(shop):
    distribute(shop.store)
    shop.start("a")
    address = shop.units["a"].public
    away, healthy = (shop.new_key(shop.server.partitions_on(it, shop.database)) for it in shop.server.workers)
    assert call(address, f"POST /alone/{away}").status == 200
    wait_for("the first task", (shop.folder / away).exists)
    with killed(shop.server.workers[0]):
        (shop.folder / away).unlink()
        assert call(address, f"POST /alone/{healthy}").status == 200
        wait_for("the second task", (shop.folder / healthy).exists)


def test_d4_k12_a_worker_that_was_set_back_is_reported(shop):
    distribute(shop.store)
    shop.start("a")
    unit, worker = shop.units["a"], shop.server.workers[0]
    request = f"POST /counters/{shop.new_key(shop.server.partitions_on(worker, shop.database))}"
    assert call(unit.public, request).value == 1
    (backup := type(worker)(worker.group, *worker.settings, name="backup")).copy_from(worker)
    assert call(unit.public, request).value == 2
    worker.crash()
    backup.port = worker.port
    backup.start()
    unit.await_output("may be lost or doubled")
    assert call(unit.public, request).value == 2


def test_d5_the_dump_of_a_stopped_service_serves_once_it_is_distributed_again(shop):
    distribute(shop.store)
    shop.start("a")
    transfer = ("POST /accounts/ann/transfers", {"to": "bob", "amount": 5})
    assert call(shop.units["a"].public, *transfer).value == {"number": 1}
    shop.stop("a")
    run(PROGRAMS / "pg_dump", "--format=custom", "--file", dump := shop.folder / "dump", shop.store)
    shop.store = postgres_url(shop.server.port, database := shop.server.create_database())
    run(PROGRAMS / "pg_restore", "--dbname", shop.store, dump)
    kill_conversion(shop, shop.store, "FOREIGN KEY")
    distribute(shop.store)
    assert [len(shop.server.partitions_on(it, database)) for it in shop.server.workers] == [4, 4]
    shop.start("b")
    assert call(shop.units["b"].public, *transfer).value == {"number": 2}
