"""Rows follow their object's state, and a constraint refuses one turn (X2, X3, X6)."""

import pytest

from system.objects.cluster import SHARDS, Cluster
from system.objects.conftest import NewCluster
from system.objects.tables import (
    ALL_TABLES,
    assign,
    await_emails,
    await_table_fault,
    begin_edit,
    boot_with_tables,
    create_tables,
    edit,
    emails,
    receipts,
    roll_out,
    state,
    violation,
)
from system.objects.test_operators import FAILED, objects
from testbed.calls import answer
from testbed.commands import output, run
from testbed.paths import BIN
from testbed.waiting import wait_for

TAKEN = ("public.members", "one_email", "unique")


def paying(receipt: str, **columns: object) -> list[dict[str, object]]:
    return [{"receipt": receipt, **columns}]


@pytest.mark.only("python", "node", "postgres")
def test_x3_another_process_gets_the_typed_refusal_and_an_idempotency_key_keeps_it(fresh: Cluster) -> None:
    owner = boot_with_tables(fresh)
    assign(owner, "ann", email="secret@example.org")
    assign(owner, "bob", email="bob@example.org")
    change = {"set": {"email": "secret@example.org"}, "insert": paying("a")}

    with fresh.worker({"python": "node", "node": "python"}[fresh.language], tables=ALL_TABLES) as worker:
        refusal = edit(worker, "bob", once="first", **change)
        assert violation(refusal) == TAKEN
        assert worker.events("violated") == [" ".join(TAKEN)]
        assert "secret" not in refusal.text + worker.last_error()
        assert violation(edit(owner, "bob", "block", **change)) == TAKEN
        assert (state(fresh, "bob"), receipts(fresh)) == ({"n": 1, "email": "bob@example.org"}, [])

        assign(owner, "ann", email=None)
        assert violation(edit(worker, "bob", once="first", **change)) == TAKEN
        assert [edit(worker, "bob", once="second", **change).value for _ in range(2)] == [2, 2]
    assert (emails(fresh), receipts(fresh)) == ({"bob": "secret@example.org"}, ["a"])


@pytest.mark.only("python", "postgres")
def test_x3_a_unique_index_on_the_table_of_objects_refuses_by_its_name(fresh: Cluster) -> None:
    app = fresh.boot(tables=[])
    assign(app, "ann", email="ann@example.org")
    fresh.sql("CREATE UNIQUE INDEX one_address ON objects (namespace, lower(state->>'email')) WHERE kind = 'person'")

    for way in ("call", "block"):
        refusal = edit(app, "bob", way, set={"email": "ANN@example.org"})
        assert violation(refusal) == ("leasehold_objects.objects", "one_address", "unique")
    assert state(fresh, "bob") is None


@pytest.mark.only("python", "postgres")
def test_x3_each_sort_of_constraint_is_named(fresh: Cluster) -> None:
    app = boot_with_tables(fresh)
    fresh.sql("ALTER TABLE members ADD CONSTRAINT one_age EXCLUDE USING btree (age WITH =)")
    assign(app, "ann", email="ann", age=30, tags={"a": 1})

    for change, expected in (
        ({"set": {"email": "bob", "team": "none"}}, ("public.members", "known_team", "foreign_key")),
        ({"set": {"email": "bob", "age": 17}}, ("public.members", "adult", "check")),
        ({"set": {"email": "bob", "age": 30}}, ("public.members", "one_age", "exclusion")),
        ({"set": {"tags": {"b": 1}}}, ("public.tags", "one_slot", "unique")),
        ({"insert": paying("a", amount=None)}, ("public.ledger", "amount", "not_null")),
        ({"insert": paying("a", team="none")}, ("public.ledger", "paying_team", "foreign_key")),
    ):
        assert violation(edit(app, "bob", **change)) == expected
    assert state(fresh, "bob") is None


@pytest.mark.only("node", "postgres")
def test_x3_of_keys_that_want_one_value_exactly_one_wins_and_no_other_key_fails(fresh: Cluster) -> None:
    app = boot_with_tables(fresh)
    assign(app, "first", email="first")

    with fresh.writers_blocked():
        rivals = [begin_edit(app, f"rival-{it}", set={"email": "wanted"}) for it in range(8)]
        deferred = begin_edit(app, "deferred", set={"email": "deferred"}, insert=paying("bad", team="none"))
        others = [begin_edit(app, f"other-{it}", set={"email": f"{it}"}, insert=paying(f"{it}")) for it in range(8)]

    assert sorted(answer(it).status for it in rivals) == [200] + 7 * [409]
    assert violation(answer(deferred))[2] == "foreign_key"
    assert [answer(it).value for it in others] == 8 * [1]
    assert (len(emails(fresh)), receipts(fresh)) == (10, list("01234567"))


@pytest.mark.only("postgres")
def test_x3_methods_that_share_a_commit_each_get_the_verdict_that_they_would_have_got_alone(fresh: Cluster) -> None:
    app = boot_with_tables(fresh)
    assign(app, "ann", email="taken")

    # The last state has no fault. Only the second turn's has.
    with fresh.holding("busy"):
        block = begin_edit(app, "bob", "block", tag="busy")
        app.logs("begun", "busy")
        calls = []
        for email in ("one", "taken", "three", "four"):
            calls.append(begin_edit(app, "bob", set={"email": email}, insert=paying(email)))
            app.reports("waiting_turns", len(calls))

    assert answer(block).value == 1
    assert violation(answer(calls.pop(1))) == TAKEN
    assert [answer(it).value for it in calls] == [2, 3, 4]
    assert (emails(fresh)["bob"], receipts(fresh)) == ("four", ["four", "one", "three"])


@pytest.mark.slow
@pytest.mark.only("python", "postgres")
def test_x3_a_refused_message_is_tried_again_until_its_parent_row_is_there(fresh: Cluster) -> None:
    app = boot_with_tables(fresh)
    assert edit(app, "ann", send=["bob", {"insert": paying("a", team="late")}]).value == 1
    fresh.fails("ann")
    assert (state(fresh, "bob"), receipts(fresh)) == (None, [])

    fresh.sql("INSERT INTO teams VALUES ('late')")
    fresh.delivers("ann")
    assert (state(fresh, "bob")["n"], receipts(fresh)) == (1, ["a"])


@pytest.mark.only("node", "postgres")
def test_x2_a_row_is_updated_in_place_and_an_unchanged_one_is_not_written(fresh: Cluster) -> None:
    app = boot_with_tables(fresh)
    assign(app, "ann", email="old", tags={"kept": 1, "changed": 2, "removed": 3})
    fresh.database.script("""
        UPDATE members SET domain = 'not ours';
        CREATE TABLE badges (person text REFERENCES members ON DELETE CASCADE);
        INSERT INTO badges VALUES ('ann');
    """)
    last_write = "SELECT xmin::text FROM tags WHERE tag = 'kept'"
    before = fresh.sql(last_write)

    assign(app, "ann", email="new", tags={"kept": 1, "changed": 3, "added": 2})
    assert fresh.sql("SELECT email, domain FROM members JOIN badges USING (person)") == [("new", "not ours")]
    assert dict(fresh.sql("SELECT tag, slot FROM tags")) == {"kept": 1, "changed": 3, "added": 2}
    assert fresh.sql(last_write) == before


@pytest.mark.only("python")
def test_x2_objects_delete_removes_the_derived_rows_unless_a_foreign_key_refuses_that(fresh: Cluster) -> None:
    app = boot_with_tables(fresh)
    for key in ("ann", "bob"):
        assert edit(app, key, set={"email": key, "tags": {"a": None}}, insert=paying(key)).value == 1
    fresh.database.script("""
        CREATE TABLE badges (person text CONSTRAINT wearer REFERENCES members);
        INSERT INTO badges VALUES ('bob');
    """)

    output(objects(fresh, "delete", "person", "ann"))
    refused = objects(fresh, "delete", "person", "bob")
    assert (refused.returncode, "foreign" in refused.stderr.lower()) == (FAILED, True), refused
    assert (state(fresh, "ann"), assign(app, "bob")) == (None, 2)
    assert (emails(fresh), fresh.sql("SELECT person FROM tags")) == ({"bob": "bob"}, [("bob",)])
    assert receipts(fresh) == ["ann", "bob"]


@pytest.mark.only("python", "postgres")
def test_x6_a_second_namespace_is_refused_a_table_by_name(fresh: Cluster, new_cluster: NewCluster) -> None:
    assign(boot_with_tables(fresh), "ann", email="first")

    with new_cluster("python", "sqlite") as second:
        app = second.boot(store=fresh.store, namespace="second", tables=["members"])
        await_table_fault(second, "public.members", 'namespace "leasehold"')
        assert edit(app, "ann", set={"email": "second"}).error == (503, "TABLE_UNAVAILABLE")
        assert app.change("a", add=1) == 1
    assert (emails(fresh), assign(fresh.owner, "ann")) == ({"ann": "first"}, 2)


@pytest.mark.only("python", "postgres")
def test_x6_objects_in_partitions_of_plain_postgresql_have_rows_constraints_and_a_fill(fresh: Cluster) -> None:
    run(BIN / "shard-manager", "objects", "distribute", "--without-citus", "--partitions", 2, "--store", fresh.store)
    app = boot_with_tables(fresh, [])
    keys = [fresh.key(shard) for shard in range(SHARDS)]
    for key in keys:
        assign(app, key, email=key)

    app = roll_out(fresh, ALL_TABLES)
    await_emails(fresh, {key: key for key in keys})
    assert violation(edit(app, keys[1], set={"email": keys[0]})) == TAKEN
    for key in keys:
        assert edit(app, key, delete=True, insert=paying(key)).value == 2
    assert (emails(fresh), receipts(fresh)) == ({}, sorted(keys))


@pytest.mark.only("node", "sqlite")
def test_x6_sqlite_has_the_tables_in_its_file_with_foreign_keys_on_and_fills_them(fresh: Cluster) -> None:
    app = fresh.boot(tables=[])
    assign(app, "ann", email="ann", team="red", tags={"a": 1, "b": 2})
    create_tables(fresh)

    app = roll_out(fresh, ALL_TABLES)
    await_emails(fresh, {"ann": "ann"})
    wait_for("the tags", lambda: dict(fresh.sql("SELECT tag, slot FROM tags")) == {"a": 1, "b": 2})
    table, _, sort = violation(edit(app, "ann", set={"team": "none"}, insert=paying("refused")))
    assert (table, sort) == ("public.members", "foreign_key")
    assert edit(app, "ann", set={"team": "blue"}, insert=paying("kept")).value == 2
    assert (fresh.sql("SELECT team FROM members"), receipts(fresh)) == ([("blue",)], ["kept"])
