"""A fault of the user's table fails only the commits that need it, and is named with its cure (X4)."""

import re
import sys

import pytest

from system.objects.cluster import HERE, SHARDS, STORE_TIMEOUT, App, Cluster
from system.objects.tables import (
    ALL_TABLES,
    assign,
    await_emails,
    await_no_table_fault,
    await_table_fault,
    begin_edit,
    boot_with_tables,
    create_tables,
    edit,
    emails,
    receipts,
    state,
)
from testbed.calls import answer, call
from testbed.clusters.units import LocalUnits, Unit
from testbed.marks import slow
from testbed.waiting import wait_for

UNAVAILABLE = (503, "TABLE_UNAVAILABLE")
PAYMENT = [{"receipt": "a"}]

pytestmark = pytest.mark.only("postgres")


def await_log(app: App, text: str) -> None:
    wait_for(f"the log to say {text!r}", lambda: text in app.log.read_text().replace("\\", ""))


def add_trigger(cluster: Cluster, table: str, body: str) -> None:
    cluster.database.script(f"""
        CREATE FUNCTION planted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN new; END $$;
        CREATE TRIGGER planted BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION planted();
    """)


def check_only_the_ledger_fails(cluster: Cluster, *named: str) -> None:
    app = cluster.owner
    epochs = app.held()

    refusal = edit(app, "payer", insert=PAYMENT)
    assert refusal.error == UNAVAILABLE
    assert "Retry-After" in refusal.headers and "ledger" not in refusal.text
    await_table_fault(cluster, "public.ledger", *named)

    assert (assign(app, "ann", email="ann"), app.change("a", add=1)) == (1, 1)
    assert (state(cluster, "payer"), app.held()) == (None, epochs)


def check_the_ledger_heals(cluster: Cluster) -> None:
    wait_for("a payment", lambda: edit(cluster.owner, "payer", insert=PAYMENT).status == 200, 0.1)
    await_no_table_fault(cluster)
    assert receipts(cluster) == ["a"]


@pytest.mark.only("python")
@pytest.mark.parametrize(
    ("fault", "cause", "cure"),
    [
        ("ALTER TABLE members RENAME TO later", "does not exist", "ALTER TABLE later RENAME TO members"),
        slow("ALTER TABLE members DROP COLUMN age", 'no column "age"', "ALTER TABLE members ADD COLUMN age bigint"),
    ],
    ids=["table", "column"],
)
def test_x4_the_only_release_starts_without_a_table_or_column_says_so_and_heals(
    fresh: Cluster, fault: str, cause: str, cure: str
) -> None:
    create_tables(fresh)
    fresh.sql(fault)
    app = fresh.boot(tables=ALL_TABLES)
    await_table_fault(fresh, "public.members", cause)
    await_log(app, cause)
    assert edit(app, "ann", set={"email": "ann"}).error == UNAVAILABLE
    assert (state(fresh, "ann"), app.change("a", add=1)) == (None, 1)

    fresh.sql(cure)
    await_no_table_fault(fresh)
    assert (assign(app, "ann", email="ann"), emails(fresh)) == (1, {"ann": "ann"})


@pytest.mark.only("node", "rust")
def test_x4_a_release_without_its_grants_takes_no_shard_until_the_grants_that_it_names_have_run(fresh: Cluster) -> None:
    assign(boot_with_tables(fresh, []), "ann", email="ann")
    fresh.sql("ALTER TABLE ledger ADD COLUMN id serial")
    fresh.apply_schema()
    fresh.use_limited_login()

    fresh.admin("rebalance", "pause")
    new = fresh.app(tables=ALL_TABLES)
    faults = [await_table_fault(fresh, f"public.{table}", "GRANT") for table in ALL_TABLES]
    fresh.admin("rebalance", "resume")
    grants = [re.search("GRANT.*", fault)[0] for fault in faults]
    for grant in grants:
        await_log(new, grant)
    assert (new.held(), assign(fresh.owner, "ann")) == ({}, 2)

    fresh.database.script(";".join(grants))
    await_no_table_fault(fresh)
    new.holds(SHARDS // 2)
    fresh.admin("drain", fresh.owner.name)
    new.holds(SHARDS)
    await_emails(fresh, {"ann": "ann"})
    assert edit(new, "ann", set={"tags": {"a": 1}}, insert=PAYMENT).value == 3


@pytest.mark.slow
@pytest.mark.only("python")
def test_x4_a_unit_whose_table_is_missing_is_unready_only_while_another_release_serves(fresh: Cluster) -> None:
    (folder := fresh.folder / "units").mkdir()
    with LocalUnits(folder, fresh.store, shards=SHARDS) as units:

        def start(name: str, *tables: str) -> Unit:
            return units.up(name, "--", sys.executable, "-B", HERE / "people_unit.py", *tables)

        def store_email(unit: Unit, email: str) -> int:
            return call(unit.public, "POST /person", {"key": "ann", "change": {"set": {"email": email}}}).status

        fresh.resources.callback(units.print_logs, 15)
        old = start("old").await_ready()
        new = start("new", "members")
        new.await_health("cannot write one of its tables")
        new.await_output("public.members")
        assert (store_email(old, "old"), new.is_ready()) == (200, False)

        units.stop("old")
        new.await_ready()
        assert store_email(new, "new") == 503
        # A unit of the same release does not wait for this one.
        units.await_start(start("second", "members"))

        create_tables(fresh)
        await_emails(fresh, {"ann": "old"})
        assert (store_email(new, "new"), emails(fresh)) == (200, {"ann": "new"})


@pytest.mark.only("node")
def test_x4_a_dropped_column_fails_only_the_commits_that_need_it_until_it_is_back(fresh: Cluster) -> None:
    app = boot_with_tables(fresh)
    assert edit(app, "earlier", insert=PAYMENT).value == 1
    fresh.database.script("ALTER TABLE ledger DROP COLUMN voucher; DELETE FROM ledger")
    check_only_the_ledger_fails(fresh, "voucher")

    fresh.sql("ALTER TABLE ledger ADD COLUMN voucher text")
    check_the_ledger_heals(fresh)


@pytest.mark.only("python")
@pytest.mark.parametrize(
    ("body", "cause"),
    [
        ("RAISE 'planted failure'", "planted failure"),
        slow("RAISE 'planted failure' USING ERRCODE = 'connection_failure'", "planted failure"),
        slow("PERFORM pg_sleep(600)", "takes too long"),
    ],
    ids=["raises", "raises-like-an-outage", "sleeps"],
)
def test_x4_a_broken_trigger_fails_only_the_commits_that_need_its_table(fresh: Cluster, body: str, cause: str) -> None:
    boot_with_tables(fresh)
    add_trigger(fresh, "ledger", body)
    check_only_the_ledger_fails(fresh, cause)

    fresh.sql("DROP TRIGGER planted ON ledger")
    check_the_ledger_heals(fresh)


@pytest.mark.slow
@pytest.mark.only("python")
def test_x4_a_locked_table_fails_only_the_commits_that_need_it(fresh: Cluster) -> None:
    boot_with_tables(fresh, store_timeout=STORE_TIMEOUT)
    fresh.database.script("BEGIN; LOCK TABLE ledger")
    check_only_the_ledger_fails(fresh, "locked")

    fresh.sql("COMMIT")
    check_the_ledger_heals(fresh)


@pytest.mark.only("node")
def test_x4_a_commit_that_waits_for_a_table_holds_up_no_other_commit_of_its_shard(fresh: Cluster) -> None:
    app = boot_with_tables(fresh)
    assert edit(app, "earlier", insert=[{"receipt": "earlier"}]).value == 1

    fresh.database.script("BEGIN; LOCK TABLE ledger")
    pending = begin_edit(app, fresh.key(0), insert=PAYMENT)
    wait_for("the commit to wait", lambda: fresh.sql("SELECT 1 FROM pg_locks WHERE NOT granted"))
    assert (assign(app, fresh.key(0), email="ann"), app.change(fresh.key(0), add=1)) == (1, 1)

    fresh.sql("COMMIT")
    assert (answer(pending).value, receipts(fresh)) == (1, ["a", "earlier"])


@pytest.mark.slow
@pytest.mark.only("python")
def test_x4_a_commit_that_waits_for_a_table_holds_up_no_hand_over(fresh: Cluster) -> None:
    app = boot_with_tables(fresh, grace=1)
    fresh.add_spare(tables=ALL_TABLES)

    fresh.database.script("BEGIN; LOCK TABLE ledger")
    pending = begin_edit(app, "payer", once="a", insert=PAYMENT)
    wait_for("the commit to wait", lambda: fresh.sql("SELECT 1 FROM pg_locks WHERE NOT granted"))
    assert fresh.move().change("a", add=1) == 1

    fresh.sql("COMMIT")
    answer(pending)
    assert (edit(fresh.owner, "payer", once="a", insert=PAYMENT).value, receipts(fresh)) == (1, ["a"])


@pytest.mark.only("python")
def test_x4_a_deadlock_is_retried_and_a_trigger_has_the_search_path_of_the_role(fresh: Cluster) -> None:
    create_tables(fresh)
    [(database,)] = fresh.sql("SELECT current_database()")
    fresh.database.script(f"""
        CREATE SCHEMA own;
        CREATE SEQUENCE own.attempts;
        ALTER ROLE current_user IN DATABASE {database} SET search_path = own;
    """)
    add_trigger(fresh, "ledger", "IF nextval('attempts') < 3 THEN RAISE deadlock_detected; END IF")

    assert edit(fresh.boot(tables=ALL_TABLES), "payer", insert=PAYMENT).value == 1
    assert (receipts(fresh), fresh.sql("SELECT last_value FROM own.attempts")) == (["a"], [(3,)])
