"""`shard-manager objects table`, and what `objects distribute` does with tables (X5, X6)."""

import json
from typing import Any

import pytest

from system.objects.cluster import SHARDS, Cluster
from system.objects.tables import (
    ALL_TABLES,
    assign,
    boot_with_tables,
    emails,
    fill_notes,
    roll_out,
    store_people,
)
from system.objects.test_operators import BAD_CONFIGURATION, FAILED, FINE, TRY_AGAIN, USAGE, begin, objects
from testbed.commands import attempt, run
from testbed.paths import BIN
from testbed.waiting import wait_for

# The command reads so many keys at a time.
PAGE = 256
ADDRESSES = {"ann": "ann@example.org", "bob": "bob@example.org", "eve": "eve@example.org"}

pytestmark = pytest.mark.only("python")


def table(cluster: Cluster, *flags: str) -> tuple[int, dict[str, Any]]:
    """The exit code and the report of the command for `members`."""
    ended = objects(cluster, "table", "members", "--json", *flags)
    assert ended.stdout, ended.stderr
    return ended.returncode, json.loads(ended.stdout)


def boot_filled(cluster: Cluster, addresses: dict[str, str] = ADDRESSES) -> None:
    """No fill runs afterwards, so rows stay as a test changes them."""
    app = boot_with_tables(cluster)
    for name in ALL_TABLES:
        wait_for(f"{name} to be complete", lambda name=name: objects(cluster, "table", name, "--wait=1s").returncode == FINE)
    for key, email in addresses.items():
        assign(app, key, email=email)


def test_x5_the_check_names_what_differs_and_only_its_flags_change_rows(fresh: Cluster) -> None:
    boot_filled(fresh)
    code, report = table(fresh)
    assert (code, report["kind"], report["exact"], report["complete"]) == (FINE, "person", 3, True)

    fresh.sql("UPDATE members SET email = 'old' WHERE person = 'ann'")
    fresh.sql("UPDATE members SET person = 'gone' WHERE person = 'bob'")
    damaged = emails(fresh)
    code, report = table(fresh)
    assert (code, report["orphan_keys"], report["exact"]) == (FAILED, ["gone"], 1)
    assert "ann" in report["differing_keys"]
    assert "the rows of person ann differ" in objects(fresh, "table", "public.members").stderr
    assert emails(fresh) == damaged

    # The orphan has Bob's address.
    code, report = table(fresh, "--fill")
    (refusal,) = report["refusals"]
    assert (code, report["filled"], refusal["key"]) == (FAILED, 1, "bob")
    assert "one_email" in refusal["error"]
    assert emails(fresh) == damaged | {"ann": ADDRESSES["ann"]}

    code, report = table(fresh, "--fill", "--remove-orphans")
    assert (code, report["removed_orphans"], report["orphans"], report["filled"]) == (FINE, 1, 0, 1)
    assert emails(fresh) == ADDRESSES
    assert fresh.sql("SELECT key FROM objects ORDER BY key") == [(key,) for key in ADDRESSES]


@pytest.mark.only("postgres")
def test_x5_the_check_reads_every_page_and_leaves_an_orphan_that_no_owner_can_remove(fresh: Cluster) -> None:
    boot_filled(fresh, {})
    addresses = {f"{number:03}": f"{number}@example.org" for number in range(PAGE + 2)}
    store_people(fresh, addresses)
    assert table(fresh, "--fill", "--after", "000")[1]["filled"] == PAGE + 1

    fresh.sql("INSERT INTO members (person, email) VALUES ('', 'no key'), ('last', 'last')")
    code, report = table(fresh, "--remove-orphans")
    assert (code, report["orphan_keys"], report["removed_orphans"]) == (FAILED, [""], 1)
    assert (report["differing_keys"], report["exact"]) == (["000"], PAGE + 1)


def test_x5_a_name_that_cannot_be_checked_is_refused_with_the_reason(fresh: Cluster) -> None:
    boot_filled(fresh)
    for words, code, reason in (
        (["member"], USAGE, "public.ledger, public.members, public.tags"),
        (["member", "--release"], USAGE, "public.members"),
        (["ledger"], USAGE, "a table for inserts"),
        (["members", "--wait", "--fill"], USAGE, "cannot be used with"),
    ):
        ended = objects(fresh, "table", *words)
        assert ended.returncode == code and reason in ended.stderr, ended

    fresh.sql("UPDATE table_claims SET namespace = 'staging' WHERE name = 'public.tags'")
    ended = objects(fresh, "table", "tags", "--remove-orphans")
    assert ended.returncode == BAD_CONFIGURATION and "staging" in ended.stderr, ended


@pytest.mark.only("postgres")
def test_x5_waiting_ends_only_when_the_present_owners_have_filled_every_shard(fresh: Cluster) -> None:
    boot_filled(fresh)

    # The notes of the former owner still say that the table is complete.
    assign(roll_out(fresh, []), "ann", email="changed", age=10)
    code, report = table(fresh, "--wait=1s")
    assert (code, report["complete"], report["undeclared_shards"]) == (TRY_AGAIN, False, SHARDS)

    app = fresh.move()
    waiter = begin(fresh, "table", "members", "--wait")
    wait_for("its progress", lambda: waiter.must_run() or "1 objects are refused" in waiter.log.read_text())
    wait_for("a refusal to fail a short wait", lambda: table(fresh, "--wait=1s")[0] == FAILED)

    assign(app, "ann", age=18)
    assert waiter.exit_code() == FINE
    assert emails(fresh) == ADDRESSES | {"ann": "changed"}


@pytest.mark.only("postgres")
def test_x5_during_a_rollout_of_another_version_nothing_is_checked_or_complete(fresh: Cluster) -> None:
    boot_filled(fresh)
    fresh.app(tables=["members-v2"]).holds(SHARDS // 2)

    def versions() -> list[int]:
        return sorted(it["table"]["version"] for it in fill_notes(fresh).values() if it["cursor"] is None)

    wait_for("both releases to fill their shards", lambda: versions() == [1, 1, 2, 2])
    ended = objects(fresh, "table", "members", "--fill")
    assert ended.returncode == TRY_AGAIN and "let the rollout finish" in ended.stderr, ended
    code, report = table(fresh, "--wait=1s")
    assert (code, report["complete_shards"], report["declarations_differ"]) == (TRY_AGAIN, SHARDS, True)


def test_x6_a_table_is_released_while_the_service_is_stopped_and_keeps_its_rows(fresh: Cluster) -> None:
    boot_filled(fresh)
    fresh.kill_with_children(fresh.owner)

    assert table(fresh, "--release") == (FINE, {"table": "public.members", "namespace": "leasehold", "released": True})
    assert fresh.sql("SELECT name FROM table_claims ORDER BY name") == [("public.ledger",), ("public.tags",)]
    assert emails(fresh) == ADDRESSES


@pytest.mark.only("postgres")
def test_x6_a_conversion_for_citus_is_refused_by_name_until_every_table_is_released(fresh: Cluster) -> None:
    def refusal() -> str:
        ended = attempt(BIN / "shard-manager", "objects", "distribute", "--store", fresh.store)
        assert ended.returncode == BAD_CONFIGURATION, ended
        return ended.stderr

    assign(boot_with_tables(fresh, ["members"]), "ann", email="ann")
    fresh.kill_with_children(fresh.owner)
    assert "in use: public.members;" in refusal()

    table(fresh, "--release")
    assert "lacks the extension citus" in refusal()


@pytest.mark.only("postgres")
def test_x6_a_conversion_to_plain_partitions_keeps_claims_and_notes_and_rows_are_still_written(fresh: Cluster) -> None:
    boot_filled(fresh)
    fresh.owner.kill()
    sessions = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND application_name = $1"
    wait_for("its sessions to end", lambda: not fresh.sql(sessions, "leasehold-objects"))
    notes = fill_notes(fresh)

    run(BIN / "shard-manager", "objects", "distribute", "--without-citus", "--partitions", 2, "--store", fresh.store)
    assert fill_notes(fresh) == notes
    assert fresh.sql("SELECT count(*) FROM table_claims") == [(3,)]

    # A fill would undo this.
    fresh.sql("UPDATE members SET email = 'marked' WHERE person = 'bob'")
    fresh.spare = fresh.app(tables=["members"])
    assign(fresh.finish_move(), "ann", email="changed")
    assert table(fresh, "--wait")[0] == FINE
    assert emails(fresh) == ADDRESSES | {"ann": "changed", "bob": "marked"}
    assert table(fresh)[1]["differing_keys"] == ["bob"]
