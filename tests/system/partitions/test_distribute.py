"""`shard-manager objects distribute`."""

import signal

import pytest
from xxhash import xxh3_64_intdigest

from system.partitions.bank_units import SERVICE
from testbed.calls import call
from testbed.commands import attempt
from testbed.processes import Child, descendants, signal_each
from testbed.stores.partitions import CITUS, DISTRIBUTE, distribute, kill_conversion
from testbed.stores.postgres import ROLE
from testbed.waiting import PATIENCE, wait_for

RELATIONS = "SELECT oid::regclass FROM pg_class WHERE relnamespace::regnamespace::text LIKE 'leasehold\\_%' ORDER BY 1"
SESSIONS = "FROM pg_stat_activity WHERE application_name = 'leasehold-objects'"


def refusal(shop, *command):
    before, ended = shop.sql(RELATIONS), attempt(*command)
    assert (ended.returncode, shop.sql(RELATIONS)) == (78, before), ended.stderr
    return ended.stderr


def count(shop, key="a"):
    return call(shop.running()[0].public, f"POST /counters/{key}").value


def stop(shop):
    shop.stop(shop.running()[0].name)
    wait_for("its sessions to end", lambda: not shop.sql(f"SELECT pid {SESSIONS}"))


def known_status(unit):
    """The status of an increment. A run that begins just before the call's deadline gives 504, and is then repeated."""
    statuses = (call(unit.public, "POST /counters/a").status for _ in range(4))
    return next((status for status in statuses if status != 504), 504)


def new_role(shop, name):
    """Returns its URL."""
    shop.sql(f"CREATE ROLE {name} LOGIN")
    return shop.store.replace(f"//{ROLE}@", f"//{name}@")


def test_d5_a_missing_extension_or_privilege_a_running_service_or_a_users_view_is_refused_before_any_change(shop):
    assert "lacks the extension citus" in refusal(shop, *DISTRIBUTE[:3], "--store", shop.server.url)
    assert shop.server.sql(RELATIONS) == ""
    assert "GRANT CREATE" in refusal(shop, *DISTRIBUTE, stranger := new_role(shop, "stranger"))
    shop.start("a")
    assert count(shop) == 1
    assert "a service is running" in refusal(shop, *DISTRIBUTE, shop.store)
    stop(shop)
    shop.sql(f"GRANT CREATE ON DATABASE {shop.database} TO stranger")
    assert "must own the tables" in refusal(shop, *DISTRIBUTE, stranger)
    shop.sql("CREATE VIEW report AS TABLE leasehold_objects.objects")
    assert "public.report" in refusal(shop, *DISTRIBUTE, shop.store)
    shop.sql("DROP VIEW report")
    assert 'namespace "shop"' in attempt(*DISTRIBUTE, shop.store, "--partitions", 2).stderr
    assert "in 2 partitions" in distribute(shop.store)
    assert "cannot be changed" in refusal(shop, *DISTRIBUTE, shop.store, "--partitions", 4)


@pytest.mark.slow
@pytest.mark.parametrize("by_owner", [True, False])
def test_d5_roles_keep_their_rights_and_users_their_indexes(shop, by_owner):
    administrator, reader, owner = shop.store, new_role(shop, "reader"), new_role(shop, "owner")
    for node in (shop.server, *getattr(shop.server, "workers", ())):
        node.sql(f"GRANT CREATE ON DATABASE {shop.database} TO owner")
    shop.store = owner
    shop.start("a")
    assert count(shop) == 1
    stop(shop)
    shop.sql("GRANT USAGE ON SCHEMA leasehold_objects TO reader; GRANT SELECT ON leasehold_objects.objects TO reader")
    shop.sql("CREATE INDEX by_version ON leasehold_objects.objects (version)")
    distribute(owner if by_owner else administrator)
    shop.start("b")
    assert count(shop) == 2
    shop.store = reader
    assert shop.sql("SELECT state FROM leasehold_objects.objects") == "2"
    assert shop.sql("SELECT has_table_privilege('leasehold_partitions.objects', 'INSERT, UPDATE, DELETE')") == "f"
    assert shop.sql("SELECT to_regclass('leasehold_partitions.by_version')")


@pytest.mark.slow
def test_d5_a_forgotten_executor_cannot_write_during_or_after_it_and_is_told_why(shop):
    unit = shop.up("a", *SERVICE).await_ready()
    assert count(shop) == 1
    signal_each(processes := descendants(unit.pid), signal.SIGSTOP)
    shop.sql(f"SELECT pg_terminate_backend(pid, 10000) {SESSIONS}")
    kill_conversion(shop, shop.store)
    signal_each(processes, signal.SIGCONT)
    assert known_status(unit) == 503
    assert "is being divided into partitions" in shop.run("objects", "list").stderr
    distribute(shop.store)
    assert known_status(unit) == 503
    unit.await_output("has moved the objects into partitions")
    # Timing decides which statement fails: one that needs a real table (class 42), or one that a view refuses.
    refusals = [line for line in unit.output().splitlines() if "SQLSTATE 42" in line or "SQLSTATE 55000" in line]
    assert refusals and all("has moved the objects into partitions" in line for line in refusals)
    stop(shop)
    shop.start("b")
    assert count(shop) == 2


def fill(shop, objects):
    shop.start("a")
    stop(shop)
    rows = f"SELECT 'shop', 'counter', n, 0, 1, to_json(n) FROM generate_series(1, {objects}) n"
    shop.sql(f"INSERT INTO leasehold_objects.objects {rows}")


@pytest.mark.slow
def test_d5_a_copy_that_differs_is_found_and_made_again(shop):
    fill(shop, 10)
    kill_conversion(shop, shop.store, "CREATE FUNCTION leasehold_partitions.run")
    kill_conversion(shop, shop.store, "record_send")
    shop.sql("UPDATE leasehold_partitions.objects SET state = '0' WHERE key = '7'")
    ended = attempt(*DISTRIBUTE, shop.store)
    assert ended.returncode == 75 and "objects has 10 rows with the checksum" in ended.stderr
    distribute(shop.store)
    assert shop.sql("SELECT state FROM leasehold_objects.objects WHERE key = '7'") == "7"


@pytest.mark.slow
def test_d5_a_million_objects_are_converted_in_bounded_memory_through_a_kill(shop):
    fill(shop, objects := 1_000_000)
    kill_conversion(shop, shop.store, "next_block = 4096")
    command = Child(shop, "again", ["/usr/bin/time", "--format=%M", *DISTRIBUTE, shop.store])
    assert command.exit_code(10 * PATIENCE) == 0, command.log_tail()
    print(said := command.log.read_text())
    assert "copying objects: 0%" not in said and "copying objects" in said and ("pg_dump" in said) == bool(CITUS)
    assert int(said.split()[-1]) < 100 * 1024
    found = shop.sql("SELECT key, state, partition FROM leasehold_objects.objects").splitlines()
    assert sorted(found) == sorted(f"{n}|{n}|{xxh3_64_intdigest(b'%d' % n) % 8}" for n in range(1, objects + 1))
    shop.start("b")
    assert all(count(shop, n) == n + 1 for n in range(1, objects, 5003))
