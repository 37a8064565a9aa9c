"""Owners find out that a derived table is stale, and fill it by themselves (X5)."""

import re

import pytest

from system.objects.cluster import SHARDS, Cluster
from system.objects.tables import (
    STATUS_POLL_S,
    assign,
    await_emails,
    await_fill,
    await_table_fault,
    boot_with_tables,
    create_tables,
    edit,
    emails,
    fill_notes,
    roll_out,
    state,
    store_people,
    violation,
)
from testbed.waiting import wait_for

# A fill visits so many keys at a time.
PAGE = 1000

pytestmark = pytest.mark.only("postgres")


def boot_with_people(cluster: Cluster, tables: list[str]) -> dict[str, str]:
    """Makes a person in each shard, and returns their addresses."""
    app = boot_with_tables(cluster, tables)
    addresses = {cluster.key(shard): f"Person-{shard}@example.org" for shard in range(SHARDS)}
    for key, email in addresses.items():
        assign(app, key, email=email)
    return addresses


@pytest.mark.only("python", "node")
def test_x5_a_new_table_a_raised_version_and_changed_columns_are_each_filled(fresh: Cluster) -> None:
    addresses = boot_with_people(fresh, [])
    versions = fresh.sql("SELECT key, version FROM objects ORDER BY key")

    roll_out(fresh, ["members"])
    await_emails(fresh, addresses)
    await_fill(fresh)

    roll_out(fresh, ["members-wide"])
    wait_for("the new column", lambda: fresh.sql("SELECT DISTINCT domain FROM members") == [("example.org",)])
    await_fill(fresh)

    roll_out(fresh, ["members"])
    await_fill(fresh)
    roll_out(fresh, ["members-v2"])
    await_emails(fresh, {key: email.lower() for key, email in addresses.items()})
    assert fresh.sql("SELECT key, version FROM objects ORDER BY key") == versions


@pytest.mark.only("python")
def test_x5_an_owner_without_the_table_leaves_a_gap_that_the_next_one_fills(fresh: Cluster) -> None:
    addresses = boot_with_people(fresh, ["members"])
    changed, emptied, *_ = addresses
    await_fill(fresh)

    rolled_back = roll_out(fresh, [])
    assign(rolled_back, changed, email="changed")
    assign(rolled_back, emptied, email=None)
    assign(rolled_back, "added", email="added")
    assert emails(fresh) == addresses

    fresh.move()
    del addresses[emptied]
    await_emails(fresh, addresses | {changed: "changed", "added": "added"})


@pytest.mark.only("node")
def test_x5_neither_a_move_nor_a_kill_fills_a_complete_table_again(fresh: Cluster) -> None:
    boot_with_people(fresh, ["members"])
    await_fill(fresh)
    # A fill would undo this.
    fresh.sql("UPDATE members SET email = person")
    marked = emails(fresh)

    roll_out(fresh, ["members"])
    await_fill(fresh)
    fresh.fail_over()
    await_fill(fresh)
    assert emails(fresh) == marked


@pytest.mark.slow
@pytest.mark.only("node")
def test_x5_status_shows_the_progress_of_a_fill_which_resumes_after_a_kill(fresh: Cluster) -> None:
    addresses = {f"{number:04}": f"{number}@example.org" for number in range(PAGE + 100)}
    first, *_, last = addresses
    fresh.boot(tables=[])
    store_people(fresh, addresses)

    # The table is missing until the owner has every shard, so that their fills begin together.
    fresh.add_spare(tables=["members"])
    filler = fresh.fail_over()
    fresh.add_spare(tables=["members"])
    await_table_fault(fresh, "public.members")
    wait_for("a note for each shard", lambda: len(fill_notes(fresh)) == SHARDS)

    def progress() -> list[str]:
        return re.findall(r"public\.members: (\d+ of \d+) objects", fresh.run("status").stdout)

    # An owner notes its first page at once. The second one does not end.
    with fresh.holding(f"rows-{last}"):
        create_tables(fresh)
        filler.logs("deriving", last)
        wait_for("status to show the progress", lambda: progress() == [f"{PAGE} of {len(addresses)}"], STATUS_POLL_S)

        # Starting again would undo this.
        fresh.sql("UPDATE members SET email = 'marked' WHERE person = $1", first)
        filler.kill()

    fresh.fail_over()
    await_fill(fresh)
    assert emails(fresh) == addresses | {first: "marked"}
    wait_for("status to show no fill", lambda: not progress(), STATUS_POLL_S)


@pytest.mark.only("python", "rust")
def test_x5_an_object_whose_row_is_refused_is_named_and_its_other_turns_commit(fresh: Cluster) -> None:
    addresses = boot_with_people(fresh, [])
    assign(fresh.owner, "child", email="child", age=10)
    assign(fresh.owner, "early", email="early", team="late")

    app = roll_out(fresh, ["members", "tags", "ledger"])
    fresh.shows(("row refused", "child"), ("row refused", "early"))
    await_emails(fresh, addresses)
    assert "adult" in fresh.run("status").stdout

    assert edit(app, "child", set={"tags": {"a": 1}}, insert=[{"receipt": "a"}]).value == 2
    assert violation(edit(app, "child", set={"age": 11})) == ("public.members", "adult", "check")
    assert (state(fresh, "child")["age"], fresh.sql("SELECT tag FROM tags")) == (10, [("a",)])

    assign(app, "child", age=18)
    fresh.sql("INSERT INTO teams VALUES ('late')")
    fresh.shows()
    assert emails(fresh) == addresses | {"child": "child", "early": "early"}


@pytest.mark.slow
@pytest.mark.only("python", "node")
def test_x5_a_key_whose_function_has_hung_two_owners_is_named_and_stops_no_other(fresh: Cluster) -> None:
    addresses = boot_with_people(fresh, [])
    assign(fresh.owner, "bad", email="bad@example.org")
    fresh.admin("drain", fresh.owner.name)

    with fresh.holding("rows-bad"):
        for _ in range(2):
            hung = fresh.app(tables=["members"], stall_timeout=4)
            wait_for("a strike", lambda hung=hung: "has stopped this process" in hung.log.read_text())
        wait_for("the hold to be stored", lambda: fresh.sql("SELECT 1 FROM breakers b WHERE b::text LIKE '%until%'"))

        survivor = fresh.app(tables=["members"])
        await_emails(fresh, addresses)
        wait_for("status to name the key", lambda: ("row refused", "bad") in fresh.problems(), STATUS_POLL_S)
        assert "bad" not in survivor.events("deriving")
