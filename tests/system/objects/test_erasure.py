"""After `erase()`, the database has nothing of the object's data (X9)."""

import contextlib
import json
import re
from collections.abc import Iterator

import pytest

from system.objects.cluster import HOUR_MS, STORE_TIMEOUT, Cluster, note, now_ms, shard_of, start, tell, timer
from system.objects.tables import ALL_TABLES, create_tables, edit
from system.objects.test_idempotency_keys import KEYED, post
from system.objects.test_kept_messages import kept, status_notes
from system.objects.test_operators import objects
from system.objects.test_tasks import LEASE
from testbed.calls import answer
from testbed.clusters.local import LONG
from testbed.commands import output, run
from testbed.paths import BIN, ROOT
from testbed.stores.postgres import PROGRAMS
from testbed.stores.sql import Sqlite
from testbed.waiting import poll, wait_for

# Rooms and counters hold only numbers, so the marker is one.
NUMBER = 731904682
MARKER = str(NUMBER)
ERASED = (410, "RESULT_ERASED")
# What stands for the data in each place that has no marker, or no other.
TRACES = {
    "a value": MARKER,
    "evidence": "planned failure",
    "a hash of arguments": "key:#",
    "an output": "output:",
    "a kept message": "#kept",
    "a crash mark": r"alarm\W+counter\W+\d+\W+ann\W",
    "an unfinished erasure": "#erasure",
}


def dump(cluster: Cluster) -> str:
    """All rows of all schemas."""
    if isinstance(cluster.database, Sqlite):
        return "\n".join(it for it in cluster.database.connection.iterdump() if it.startswith("INSERT"))
    return run(PROGRAMS / "pg_dump", "--data-only", cluster.store)


def traces(cluster: Cluster) -> dict[str, str]:
    """The first line of the dump that has each of `TRACES`."""
    text = dump(cluster)
    found = {name: re.search(f".*{pattern}.*", text) for name, pattern in TRACES.items()}
    return {name: match[0] for name, match in found.items() if match}


def plant_strike(cluster: Cluster) -> None:
    """Stores it as a crash would have. The next owner reads it."""
    if isinstance(cluster.database, Sqlite):
        cluster.sql("CREATE TABLE breakers_versions (version INTEGER PRIMARY KEY)")
        cluster.database.script((ROOT / "persistence/migrations/objects/breakers_0001.sql").read_text())
    elif cluster.sql("SELECT to_regclass('breakers')") == [(None,)]:
        cluster.apply_schema()

    record = {"kind": "room", "key": "ann", "work": "open", "place": MARKER, "struck_at": now_ms(), "hold": None}
    cluster.sql("INSERT INTO breakers VALUES ('leasehold', '#strikes', '', $1)", json.dumps({"records": [record]}))


def plant_crash_mark(cluster: Cluster, partitions: int) -> None:
    shard = shard_of("ann")
    table = "crash_marks"
    if partitions:
        cluster.sql(f"SET leasehold.partition = {shard % partitions}")
        table = "leasehold_partitions.crash_marks"

    values = f"'leasehold', 'alarm', 'counter', {shard}, 'ann', 1, {cluster.database.time(now_ms() + HOUR_MS)}"
    cluster.sql(f"INSERT INTO {table} (namespace, work, kind, shard, key, marks, expires_at) VALUES ({values})")


def plant(cluster: Cluster) -> None:
    """Gives the room, the counter and the person `ann` data in every place that can have any."""
    app = cluster.owner
    entries = [note(MARKER), ["put", "map", "map", MARKER, MARKER], timer("bob", note(MARKER), after=HOUR_MS)]
    app.run("ann", ["add", NUMBER], *entries)
    app.run("ann", ["add", 0], once="call")
    assert app.call("ann", "run", [["reject", MARKER]], once="refusal").status == 422
    app.run("bob", tell("ann", ["reject", MARKER]))
    assert edit(app, "ann", once="edit", set={"email": MARKER}).value == 1

    app.run("ann", start("talker", f"{MARKER}-ended"))
    with cluster.files(f"fail-{MARKER}", "fail-ann"):
        app.run("ann", start("single", MARKER))
        post(app, "turn", KEYED, "ann", once="order-17", add=NUMBER, alarm=now_ms())
        cluster.fails("ann")
        wait_for("the alarm to fail", lambda: cluster.sql("SELECT 1 FROM results WHERE idempotency_key = ''"))
        app.change("ann", alarm=now_ms() + HOUR_MS)
    wait_for("the output to end", lambda: "result 1" in cluster.notes("ann"))
    wait_for("the rejection", lambda: kept(cluster), 0.1)


def boot_and_plant(cluster: Cluster, partitions: int = 0, lease: float = LONG) -> None:
    create_tables(cluster)
    cluster.boot(tables=ALL_TABLES, lease=lease)
    plant(cluster)
    plant_strike(cluster)
    plant_crash_mark(cluster, partitions)
    cluster.add_spare(tables=ALL_TABLES)
    cluster.move()
    # An alarm runs only after its shard's marks were read.
    cluster.alarms_pass()
    assert traces(cluster).keys() == TRACES.keys() - {"an unfinished erasure"}


def check_that_erasures_leave_nothing(cluster: Cluster) -> None:
    app = cluster.owner
    assert cluster.spare.run("ann", ["add", 0], ["erase"], once="erasure") == [NUMBER, None]
    assert post(app, "turn", {"Idempotency-Key": "erasure"}, "ann", once="erasure", erase=True).status == 200
    assert edit(app, "ann", erase=True).status == 200
    assert traces(cluster) == {}

    assert cluster.spare.call("ann", "run", [["add", 0]], once="call").error == ERASED
    assert post(app, "turn", KEYED, "ann", once="order-17", add=NUMBER).error == ERASED
    assert (cluster.room("ann"), cluster.row("ann")) == (None, None)
    wait_for("the note on the kept message to go", lambda: not status_notes(cluster), 0.1)


@contextlib.contextmanager
def wipes_fail(cluster: Cluster) -> Iterator[None]:
    """The database refuses to blank an outcome meanwhile."""
    if isinstance(cluster.database, Sqlite):
        cluster.sql("CREATE TRIGGER stuck BEFORE UPDATE ON outcomes BEGIN SELECT raise(ABORT, 'stuck'); END")
        yield
        cluster.sql("DROP TRIGGER stuck")
    else:
        cluster.sql("ALTER TABLE outcomes ADD CONSTRAINT stuck CHECK (outcome::text !~ 'ObjectDeleted') NOT VALID")
        yield
        cluster.sql("ALTER TABLE outcomes DROP CONSTRAINT stuck")


def test_x9_a_dump_right_after_an_erasure_has_nothing_of_the_object(fresh: Cluster) -> None:
    boot_and_plant(fresh)
    check_that_erasures_leave_nothing(fresh)


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_x9_a_dump_of_partitions_has_nothing_of_the_object(fresh: Cluster) -> None:
    run(BIN / "shard-manager", "objects", "distribute", "--without-citus", "--partitions=3", "--store", fresh.store)
    boot_and_plant(fresh, partitions=3)
    check_that_erasures_leave_nothing(fresh)


@pytest.mark.slow
@pytest.mark.only("python")
def test_x9_objects_delete_leaves_nothing_either(fresh: Cluster) -> None:
    boot_and_plant(fresh)
    for kind in ("room", "counter", "person"):
        output(objects(fresh, "delete", kind, "ann"))
    assert traces(fresh) == {}


@pytest.mark.slow
def test_x9_the_next_owner_finishes_an_erasure_whose_owner_was_killed_after_the_commit(fresh: Cluster) -> None:
    boot_and_plant(fresh, lease=2 * LEASE)
    assert edit(fresh.owner, "ann", erase=True).status == 200

    with wipes_fail(fresh):
        fresh.followers.callback(fresh.owner.send("open", "ann", steps=[["erase"]]).close)
        wait_for("the commit", lambda: "an unfinished erasure" in traces(fresh), 0.1)
        fresh.kill_with_children(fresh.owner)
    assert "a kept message" in traces(fresh)

    assert fresh.fail_over().turn("ann", erase=True).status == 200
    poll(lambda: not traces(fresh), 0.1)
    assert traces(fresh) == {}


@pytest.mark.slow
@pytest.mark.only("python", "rust")
def test_x9_an_erasure_outlasts_a_failing_database_and_later_turns_wait_for_it(fresh: Cluster) -> None:
    app = fresh.boot(store_timeout=STORE_TIMEOUT)
    app.run("ann", ["add", NUMBER], note(MARKER), once="old")

    with wipes_fail(fresh):
        assert app.open("ann", ["erase"]).status == 200
        assert (fresh.room("ann"), "a value" in traces(fresh)) == (None, True)
        assert app.open("ann", ["add", 1]).error == (429, "OVERLOADED")
        assert app.open("bob", ["add", 1]).value == [1]
        later = app.begin_call("ann", "run", [["add", 5]], once="new")

    assert answer(later).value == [5]
    wait_for("the dump to be clean", lambda: MARKER not in dump(fresh), 0.1)
    assert app.run("ann", ["add", 5], once="new") == [5]
    assert "an erasure goes on in the background" in app.log.read_text()


@pytest.mark.only("rust")
def test_x9_an_erasure_takes_as_many_steps_as_it_needs(fresh: Cluster) -> None:
    app = fresh.boot()
    app.run("ann", ["times", 2500, note(MARKER)])
    numbers = "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 2500)"
    expiry = fresh.database.time(now_ms() + HOUR_MS)
    for table, prefix in (("results", ""), ("outcomes", "key:run:"), ("outcomes", "key:#run:"), ("outcomes", "output:")):
        row = f"'leasehold', 'room', 'ann', '{prefix}' || n, '{MARKER}', {expiry}"
        fresh.sql(f"{numbers} INSERT INTO {table} SELECT {row} FROM numbers")

    app.run("ann", ["erase"])
    assert traces(fresh) == {}
    assert fresh.sql("SELECT count(*) FROM results") == [(2500,)]


@pytest.mark.only("postgres", "rust")
def test_x9_a_commit_whose_answer_is_lost_still_erases_before_its_caller_is_answered(fresh: Cluster) -> None:
    app = fresh.boot()
    app.run("ann", ["add", NUMBER], note(MARKER), once="old")
    fault = fresh.relay.plan("lose answer", "#erasure")
    assert app.open("ann", ["erase"]).status == 200
    assert (fault.hit.is_set(), traces(fresh)) == (True, {})
