"""K12: the database goes back under running processes."""

import os
import shutil
import sqlite3
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from system.objects.cluster import SHARDS, App, Cluster, Row, note, now_ms
from system.objects.test_holder import Client
from testbed.calls import answer
from testbed.pages import block
from testbed.paths import BIN
from testbed.processes import Child
from testbed.stores.postgres import PROGRAMS, postgres_server
from testbed.stores.sql import Sqlite
from testbed.waiting import PATIENCE, wait_for

WENT_BACK = "the database of objects has gone back"
NOTICED_WITHIN = 10


def back_up(cluster: Cluster) -> Callable[[], None]:
    """Returns the function that restores the backup."""
    cluster.await_mark()
    file = cluster.folder / f"backup-{next(cluster.numbers)}"
    if isinstance(cluster.database, Sqlite):
        live, backup = cluster.database.connection, sqlite3.connect(file)
        cluster.resources.callback(backup.close)
        live.backup(backup)
        return lambda: backup.backup(live)

    def run(program: str, *words: object) -> None:
        subprocess.run([PROGRAMS / program, f"--dbname={cluster.store}", *map(str, words)], check=True, timeout=PATIENCE)

    run("pg_dump", "--format=custom", f"--file={file}")
    return lambda: run("pg_restore", "--clean", "--single-transaction", "--schema=leasehold_objects", file)


def reads(app: App, key: str, n: int) -> None:
    """Waits for that, and only reads."""
    began = time.monotonic()
    wait_for(f"{key} to be {n}", lambda: (read := app.read(key)).status == 200 and read.value["n"] == n, 0.05)
    assert time.monotonic() - began < NOTICED_WITHIN


@pytest.mark.slow
def test_k12_an_owner_that_only_reads_notices_a_restore_of_its_own_epoch_and_generation(fresh: Cluster) -> None:
    app, (changed, watched, deleted, created) = fresh.boot(), map(fresh.key, range(SHARDS))
    assert {app.change(key, add=1) for key in (changed, watched, deleted)} == {1}
    held, restore = app.held(), back_up(fresh)
    assert [app.change(key, add=1) for key in (changed, watched, created)] == [2, 2, 1]
    app.change(deleted, delete=True)
    with app.send("watch", watched).getresponse() as states:
        assert (states.readline(), app.metric("restores_total")) == (b"2\n", 0)
        restore()
        reads(app, changed, 1)
        assert states.readline() == b"1\n"
        assert (app.n(deleted), app.n(created), app.change(watched, add=10)) == (1, 0, 11)
        assert states.readline() == b"11\n"
    assert (app.held(), fresh.row(watched)) == (held, Row(11, 2))
    assert app.metric("restores_total") >= 1
    assert WENT_BACK in app.log.read_text()


def test_k12_a_block_that_began_on_a_lost_state_stores_nothing(shared: Cluster) -> None:
    app, key, other = shared.owner, shared.key(), shared.key()
    app.change(key, add=1)
    restore = back_up(shared)
    app.change(key, add=1)
    with shared.holding(key):
        running = app.begin(key, key, add=100)
        restore()
        # Its load is refused, which saves the wait for the next check.
        assert app.n(other) == 0
        reads(app, key, 1)
    assert answer(running).error == (409, "VERSION_CONFLICT")
    assert (app.change(key, add=10), shared.row(key)) == (11, Row(11, 2))


def follow_guide(cluster: Cluster, words: str) -> Child:
    variables = {"DATABASE_URL": cluster.store, "PATH": os.pathsep.join([str(PROGRAMS), str(BIN), os.environ["PATH"]])}
    return Child(cluster, f"guide-{next(cluster.numbers)}", ["sh", "-ec", block("docs/operate/backup.md", words)], variables)


@pytest.mark.slow
@pytest.mark.only("rust", "postgres")
def test_k12_the_guides_restore_succeeds_beside_a_statement_that_locks_in_another_order(fresh: Cluster) -> None:
    app = fresh.boot()
    app.run("a", note("kept"))
    assert follow_guide(fresh, "--file=objects.dump").exit_code() == 0
    app.run("a", note("lost"))
    fresh.sql("BEGIN")
    # Whoever looks for the deadlock first is its victim.
    fresh.sql("SET LOCAL deadlock_timeout = '20s'")
    fresh.sql("LOCK TABLE results IN ROW EXCLUSIVE MODE")
    restore = follow_guide(fresh, "restore.sql objects.dump")
    fresh.sql("""DO $$ BEGIN
        WHILE NOT EXISTS (SELECT FROM pg_locks WHERE relation = 'results'::regclass AND NOT granted) LOOP
            PERFORM pg_sleep(0.01);
        END LOOP;
        LOCK TABLE shards, objects, outcomes IN ROW EXCLUSIVE MODE;
    EXCEPTION WHEN deadlock_detected THEN NULL; END $$""")
    fresh.sql("COMMIT")
    assert restore.exit_code() == 0, restore.log_tail()
    wait_for("the owner to notice", lambda: app.metric("restores_total"), 0.1)
    app.run("a", note("new"))
    assert fresh.notes("a") == ["kept", "new"]


# What a user may add to our schema, by a part of the name with which the restore reports it.
ADDITIONS = {
    "one_count": "CREATE UNIQUE INDEX one_count ON objects (namespace, (state::text)) WHERE kind = 'counter'",
    "short_key": "ALTER TABLE objects ADD CONSTRAINT short_key CHECK (length(key) < 99)",
    "objects.remark": "ALTER TABLE objects ADD COLUMN remark text",
    "own_rows": "CREATE POLICY own_rows ON objects USING (true)",
    "skips": "CREATE TRIGGER skips BEFORE UPDATE ON objects FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    "leasehold_objects.remarks": "CREATE TABLE leasehold_objects.remarks (remark text)",
}
# A dump of our schema never has these.
OUTSIDE = {
    "public.counters": "CREATE VIEW public.counters AS SELECT key FROM objects",
    "of_a_counter": "CREATE TABLE public.bill (namespace text, kind text, key text, "
    "CONSTRAINT of_a_counter FOREIGN KEY (namespace, kind, key) REFERENCES objects)",
}


def schema_of(cluster: Cluster) -> list[str]:
    dump = subprocess.check_output([PROGRAMS / "pg_dump", "--schema-only", cluster.store], text=True, timeout=PATIENCE)
    # Each dump has a random key in a command of psql.
    return [line for line in dump.splitlines() if not line.startswith("\\")]


@pytest.mark.only("python", "postgres")
def test_x11_the_guides_restore_stops_and_names_what_the_dump_lacks(fresh: Cluster) -> None:
    app = fresh.boot()
    app.change("a", add=1)
    assert follow_guide(fresh, "--file=objects.dump").exit_code() == 0
    app.change("a", add=1)
    for statement in (ADDITIONS | OUTSIDE).values():
        fresh.sql(statement)
    before = schema_of(fresh)

    restore = follow_guide(fresh, "restore.sql objects.dump")
    assert restore.exit_code() != 0
    _, _, named = restore.log.read_text().partition("the dump lacks:")
    assert [name for name in ADDITIONS | OUTSIDE if name not in named] == [], restore.log_tail()
    assert (set(before) - set(schema_of(fresh)), fresh.row("a")) == (set(), Row(2, 2))


@pytest.mark.slow
@pytest.mark.only("python", "postgres")
def test_x11_the_guides_restore_keeps_what_the_dump_has_and_ignores_our_newer_tables(fresh: Cluster) -> None:
    app = fresh.boot()
    app.change("a", add=1)
    app.kill()
    # As in the dump of an earlier release.
    fresh.sql("DROP TABLE IF EXISTS lives, stored_entries, messages, outcomes, calls_versions CASCADE")
    fresh.sql("DROP FUNCTION IF EXISTS end_lives CASCADE")
    for statement in ADDITIONS.values():
        fresh.sql(statement)
    dumped = schema_of(fresh)
    assert follow_guide(fresh, "--file=objects.dump").exit_code() == 0
    fresh.apply_schema()
    fresh.sql("DELETE FROM objects")

    restore = follow_guide(fresh, "restore.sql objects.dump")
    assert restore.exit_code() == 0, restore.log_tail()
    assert (schema_of(fresh), fresh.row("a")) == (dumped, Row(1, 1))


@pytest.mark.slow
@pytest.mark.only("python", "postgres")
def test_x11_the_guides_restore_works_without_a_schema(fresh: Cluster) -> None:
    app = fresh.boot()
    app.change("a", add=1)
    app.kill()
    assert follow_guide(fresh, "--file=objects.dump").exit_code() == 0
    fresh.sql("DROP SCHEMA leasehold_objects CASCADE")
    assert (follow_guide(fresh, "restore.sql objects.dump").exit_code(), fresh.row("a")) == (0, Row(1, 1))


@pytest.mark.slow
@pytest.mark.only("rust")
def test_k12_a_restore_is_noticed_when_later_commits_have_made_up_for_the_lost_one(fresh: Cluster) -> None:
    app, key = fresh.boot(), fresh.key()
    restore = back_up(fresh)
    app.change(key, add=1)
    restore()
    for _ in range(5):
        app.change(fresh.key(), add=1)
    reads(app, key, 0)


@pytest.mark.slow
@pytest.mark.only("rust")
def test_k12_an_owner_that_never_wrote_notices_that_the_former_owners_commit_is_lost(fresh: Cluster) -> None:
    fresh.boot().change("a", add=1)
    fresh.add_spare()
    restore = back_up(fresh)
    fresh.owner.change("a", add=1)
    assert fresh.move().n("a") == 2
    restore()
    reads(fresh.owner, "a", 1)


@pytest.mark.slow
@pytest.mark.only("rust")
def test_k12_an_alarm_that_the_backup_has_rings_again(fresh: Cluster) -> None:
    app = fresh.boot()
    with fresh.holding("a"):
        app.change("a", alarm=now_ms())
        restore = back_up(fresh)
    assert fresh.alarm_ends("a") == 1
    restore()
    app.logs("alarm", "a", 2)
    assert fresh.alarm_ends("a") == 1


@pytest.mark.slow
@pytest.mark.only("rust")
def test_k12_a_server_that_lost_commits_drops_the_cache_and_a_restart_does_not(language: str, tmp_path: Path) -> None:
    with postgres_server("fsync=off") as server, Cluster(tmp_path, language, server) as cluster:
        app, data, behind = cluster.boot(), server.data, server.data.with_name("behind")
        app.change("a", add=1)
        server.crash()
        subprocess.run(["cp", "-a", data, behind], check=True, timeout=PATIENCE)
        server.start()
        assert app.change("a", add=1) == 2
        assert (app.metric("restores_total"), app.metric("loads_total")) == (0, 1)
        server.crash()
        shutil.rmtree(data)
        behind.rename(data)
        server.start()
        reads(app, "a", 1)


@pytest.mark.slow
@pytest.mark.only("python", "sqlite")
@pytest.mark.parametrize("confirms", [True, False], ids=["confirms", "a client of 0.1.2"])
def test_k12_only_a_client_that_keeps_its_cache_gets_new_epochs(fresh: Cluster, confirms: bool) -> None:
    client = Client(fresh)
    objects, before, restore = client.connect(), client.have, back_up(fresh)
    assert objects.ask(client.line("commit", version=0, json="1"))["type"] == "committed"
    restore()
    line = objects.receive()
    assert line == {"type": "drop_cache", "drop": 1}
    if confirms:
        # The line may have been lost with its connection.
        objects = client.connect()
        assert objects.receive() == line
        objects.send({"type": "cache_dropped", "drop": 1})
        since = time.monotonic()
        wait_for("the holder's patience to end", lambda: client.claim() != before or time.monotonic() > since + 4, 0.1)
        assert client.have == before
    else:
        wait_for("new epochs", lambda: all(client.claim().get(shard, 0) > epoch for shard, epoch in before.items()), 0.1)
    assert objects.ask(client.line("load"))["version"] == 0
