"""What the tests of the user's own tables share. people.py describes their kind."""

import json
from http.client import HTTPConnection
from typing import Any

from system.objects.cluster import HERE, SHARDS, App, Cluster, shard_of
from testbed.calls import Answer, answer
from testbed.stores.sql import Postgres
from testbed.waiting import wait_for

ALL_TABLES = ["members", "tags", "ledger"]
STATUS_POLL_S = 0.1


def create_tables(cluster: Cluster) -> None:
    cluster.database.script((HERE / "people.sql").read_text())
    if isinstance(cluster.database, Postgres):
        cluster.database.script((HERE / "people_postgres.sql").read_text())


def boot_with_tables(cluster: Cluster, tables: list[str] = ALL_TABLES, **options: object) -> App:
    create_tables(cluster)
    return cluster.boot(tables=tables, **options)


def roll_out(cluster: Cluster, tables: list[str], **options: object) -> App:
    """Moves every shard to a new process that declares these tables."""
    cluster.add_spare(tables=tables, **options)
    return cluster.move()


def begin_edit(app: App, key: str, way: str = "call", once: str | None = None, **change: object) -> HTTPConnection:
    return app.send("person", key, change=change, way=way, once=once)


def edit(app: App, key: str, way: str = "call", once: str | None = None, **change: object) -> Answer:
    return answer(begin_edit(app, key, way, once, **change))


def assign(app: App, key: str, **fields: object) -> int:
    """A turn that must succeed. Returns how many turns the person has had."""
    return edit(app, key, set=fields).value


def violation(refusal: Answer) -> tuple[str, str, str]:
    assert refusal.error == (409, "CONSTRAINT_VIOLATED"), refusal
    problem = json.loads(refusal.text)
    return problem["table"], problem["constraint"], problem["sort"]


def state(cluster: Cluster, key: str) -> dict[str, Any] | None:
    rows = cluster.sql("SELECT state FROM objects WHERE kind = 'person' AND key = $1", key)
    return json.loads(rows[0][0]) if rows else None


def emails(cluster: Cluster) -> dict[str, str]:
    return dict(cluster.sql("SELECT person, email FROM members"))


def await_emails(cluster: Cluster, expected: dict[str, str]) -> None:
    wait_for("the table to be filled", lambda: emails(cluster) == expected)


def receipts(cluster: Cluster) -> list[str]:
    return sorted(receipt for (receipt,) in cluster.sql("SELECT receipt FROM ledger"))


def store_people(cluster: Cluster, addresses: dict[str, str]) -> None:
    """Stores objects in PostgreSQL as a release without tables would have."""
    states = [json.dumps({"n": 1, "email": it}) for it in addresses.values()]
    cluster.sql(
        "INSERT INTO objects (namespace, kind, key, shard, version, state) "
        "SELECT 'leasehold', 'person', key, shard, 1, state::jsonb "
        "FROM unnest($1::text[], $2::int[], $3::text[]) AS given (key, shard, state)",
        list(addresses),
        list(map(shard_of, addresses)),
        states,
    )


def fill_notes(cluster: Cluster) -> dict[int, dict[str, Any]]:
    """What each shard's owner has noted of its fill of `members`."""
    rows = cluster.sql("SELECT key, outcome::text FROM outcomes WHERE kind = '#table' AND id = 'public.members:person'")
    return {int(shard): json.loads(note) for shard, note in rows}


def await_fill(cluster: Cluster) -> None:
    """Waits until the present owner has noted that no shard needs a fill of `members`."""
    epochs = cluster.owner.held()
    assert len(epochs) == SHARDS

    def is_complete() -> bool:
        return {shard: it["epoch"] for shard, it in fill_notes(cluster).items() if it["cursor"] is None} == epochs

    wait_for("the fill to end", is_complete)


def table_faults(cluster: Cluster) -> list[str]:
    return [it["advice"] for it in cluster.report("status")["problems"] if it["what"] == "table failing"]


def await_table_fault(cluster: Cluster, *parts: str) -> str:
    """Waits until `status` shows a fault of a table that has all these parts."""

    def find() -> str | None:
        return next((fault for fault in table_faults(cluster) if all(it in fault for it in parts)), None)

    return wait_for(f"status to show {parts}", find, STATUS_POLL_S)


def await_no_table_fault(cluster: Cluster) -> None:
    wait_for("status to show no fault of a table", lambda: not table_faults(cluster), STATUS_POLL_S)
