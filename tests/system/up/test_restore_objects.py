"""`shard-manager objects restore` takes damaged objects back while units serve (X8)."""

import contextlib
import json
import re
import time
from collections import Counter
from pathlib import Path

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from system.up.conftest import on_new_database
from testbed.calls import call
from testbed.commands import output, run
from testbed.marks import slow
from testbed.paths import BIN, PYTHON, ROOT
from testbed.processes import Child
from testbed.repeating import repeating
from testbed.stores.postgres import PROGRAMS, postgres_url
from testbed.stores.sql import Postgres
from testbed.transfers import agree, await_question, contents, counts, text_of, time_text
from testbed.waiting import PATIENCE, wait_for
from testbed.workloads.live_rooms import application

ACCOUNTS = ("--key", "path:/notes/{key}", "--", PYTHON, Path(__file__).resolve().with_name("accounts.py"))
DAMAGED = 30
# One command has a time limit, which a busy machine must keep too.
IMPORTED_AT_ONCE = 2000
BUSY = [f"busy-{number}" for number in range(8)]


def now_ms():
    return time.time_ns() // 1_000_000


def import_lines(units, lines, *flags):
    file = units.folder / f"lines-{now_ms()}.jsonl"
    file.write_text(text_of(lines))
    return units.run("objects", "import", file, "--json", *flags)


def copy_of(units, server):
    """A copy of the whole database that is read-only, as one in recovery is."""
    name = server.create_database()
    url = postgres_url(server.port, name)
    run(PROGRAMS / "psql", "--quiet", "--set=ON_ERROR_STOP=1", url, stdin=run(PROGRAMS / "pg_dump", units.store))
    server.sql(f"ALTER DATABASE {name} SET default_transaction_read_only = on")
    return url


def read(url):
    with contextlib.closing(Postgres(url)) as database:
        versions = {(kind, key): version for kind, key, version in database.sql("SELECT kind, key, version FROM objects")}
        return contents(database), versions, dict(database.sql("SELECT account, balance FROM balances"))


@pytest.mark.parametrize("stored", [500, slow(20_000)])
def test_x8_one_command_finds_and_restores_what_a_release_has_damaged_and_nothing_else(units, server, stored):
    units.sql("CREATE TABLE balances (account text PRIMARY KEY, balance bigint NOT NULL)")
    # It runs no application, so its address stays through the rollouts.
    front = units.up("front", *ACCOUNTS[:2])

    def roll_out(release, **variables):
        old = [unit for unit in units.running() if unit is not front]
        for unit in [units.up(f"{release}-{number}", *ACCOUNTS, **variables) for number in range(3)]:
            unit.await_ready()
        for unit in old:
            units.stop(unit.name)

    def post(path):
        return call(front.public, f"POST {path}").value

    def pay_busy():
        for key in BUSY:
            post(f"/accounts/{key}")
            payments[key] += 1

    roll_out("good")
    keys = [f"{number:05}" for number in range(stored)]
    for first in range(0, stored, IMPORTED_AT_ONCE):
        part = keys[first : first + IMPORTED_AT_ONCE]
        output(import_lines(units, ({"kind": "account", "key": key, "state": {"balance": 5}} for key in part)))
    *victims, edited = keys[:: stored // DAMAGED][:DAMAGED]
    paths = ["/notes/plan", *(f"/accounts/{key}" for key in (*victims, edited))]
    for path in paths:
        post(path)

    copy = copy_of(units, server)
    # The copy differs here too, but by a good edit from before the release.
    post(f"/accounts/{keys[1]}")
    since = time_text(now_ms() + 1)
    roll_out("bad", BAD=1)
    assert {post(path) for path in paths} == {"bad", -1}
    roll_out("mended")
    before = time_text(now_ms())

    payments = Counter()
    with repeating(pay_busy, pause=0):
        wait_for("load", lambda: payments[BUSY[-1]])
        damaged, damaged_versions, _ = read(units.store)
        where = ("--store", units.store, "--name", units.name, "--changed-since", since, "--changed-before", before)
        operator = Child(units, "operator", [BIN / "shard-manager", "objects", "restore", "--from", copy, *where])
        assert len(re.findall("(?m)^replace ", await_question(operator))) == DAMAGED + 1
        assert post(f"/accounts/{edited}") == 0
        assert agree(operator) == 1

    assert f"skipped account {edited}: it has changed" in operator.log.read_text()
    assert f"0 created, {DAMAGED} replaced, 0 unchanged, 1 skipped, 0 refused" in operator.log.read_text()

    now, versions, rows = read(units.store)
    good, _, _ = read(copy)
    restored = {("note", "plan"), *(("account", key) for key in victims)}
    assert {name: now[name] for name in restored} == {name: good[name] for name in restored}
    assert all(versions[name] > damaged_versions[name] for name in restored)
    others = now.keys() - restored - {("account", key) for key in (edited, *BUSY)}
    assert all((now[name], versions[name]) == (damaged[name], damaged_versions[name]) for name in others)

    balances = {key: json.loads(it["row"][0][0])["balance"] for (kind, key), it in now.items() if kind == "account"}
    assert rows == balances
    assert [balances[key] for key in (victims[0], edited, keys[1], *BUSY)] == [6, 0, 6, *payments.values()]
    assert call(front.public, "GET /notes/plan").value == "good"
    assert post("/notes/plan") == "goodgood"


def test_x8_a_restore_lists_due_work_sends_no_pending_message_and_leaves_newer_objects(units, server):
    units.sql("CREATE TABLE balances (account text PRIMARY KEY, balance bigint NOT NULL)")
    unit = units.up("a", *ACCOUNTS).await_ready()
    for key in ("ann", "deleted"):
        call(unit.public, f"POST /accounts/{key}")
    copy = copy_of(units, server)
    with contextlib.closing(Postgres(copy)) as database:
        database.sql("SET default_transaction_read_only = off")
        database.sql("UPDATE messages SET due_at = now() - interval '1 hour' WHERE key = 'ann'")
        database.sql(
            "INSERT INTO messages (id, namespace, shard, kind, key, to_kind, to_key, method, args, due_at, number) "
            "SELECT 1, namespace, shard, kind, key, kind, 'receiver', 'pay', '[]', now(), 1 FROM objects WHERE key = 'ann'"
        )
    for key in ("ann", "newer"):
        call(unit.public, f"POST /accounts/{key}")
    units.admin("objects", "delete", "account", "deleted")

    def restore(*flags):
        return units.run("objects", "restore", "--from", copy, "--yes", "--json", *flags)

    ended = restore("--changed-since", time_text(0))
    assert counts(ended) == {"replaced": 1, "skipped": 1, "left_out": 1}
    assert "leave out of account ann: the timer remind named reminder" in ended.stderr
    assert "skipped account newer: the copy does not have it" in ended.stderr
    assert counts(restore()) == {"created": 1, "unchanged": 1}

    assert counts(restore("--with-due-work")) == {"replaced": 1, "unchanged": 1}
    reminders = "SELECT key FROM leasehold_objects.entries WHERE value::text = '\"reminded\"'"
    wait_for("the reminder", lambda: units.sql(reminders) == "ann")
    assert units.sql("SELECT * FROM balances ORDER BY 1").split() == ["ann|1", "deleted|1", "newer|1"]
    assert "--from-namespace" in restore("--from-namespace", "other").stderr


@pytest.mark.parametrize("language", ["python", "node", slow("rust")])
def test_x8_the_clients_of_a_replaced_room_connect_again_and_its_unsaved_edits_are_dropped(units, language):
    unit = units.up("a", "--key", "path:/rooms/{key}", *application(language), UNIT="a", SAVE_DELAY_S=600).await_ready()
    entry = {"edit": "imported", "instance": "a@0+0"}
    names = {"kind": "room", "key": "lobby"}

    with connect(f"ws://{unit.public}/rooms/lobby", proxy=None) as socket:
        socket.recv(PATIENCE)
        socket.send('"unsaved"')
        socket.recv(PATIENCE)
        output(import_lines(units, [names | {"state": {}}, names | {"log": "edits", "number": 1, "value": entry}]))
        with pytest.raises(ConnectionClosed):
            socket.recv(PATIENCE)
        assert socket.close_code == 1012

    with connect(f"ws://{unit.public}/rooms/lobby", proxy=None) as socket:
        assert json.loads(socket.recv(PATIENCE))["entries"] == [entry]


def test_x8_the_recipes_of_the_manual_work(units, server, folder):
    def follow(heading, **variables):
        section = (ROOT / "docs/operate/backup.md").read_text().split(f"\n## {heading}\n")[1]
        given = {"PATH": f"{PROGRAMS}:{BIN}:/usr/bin:/bin", "DATABASE_URL": units.store, "LEASEHOLD_NAME": units.name}
        script = re.search(r"```sh\n(.*?)```", section, re.DOTALL)[1]
        assignments = (f"{name}={value}" for name, value in (given | variables).items())
        run("env", *assignments, "bash", "-c", script, stdin="yes\n", cwd=units.folder)

    (staging_folder := Path(folder, "staging")).mkdir()
    with on_new_database(server, staging_folder) as staging:
        for cluster in (units, staging):
            cluster.sql("CREATE TABLE balances (account text PRIMARY KEY, balance bigint NOT NULL)")
            cluster.up("a", *ACCOUNTS).await_ready()
        units.sql("CREATE TABLE customers (id, cents) AS VALUES ('demo-\"é\\', 7), ('real', 8)")

        follow("Bring your own rows in")
        follow("Seed a staging cluster", STAGING_URL=staging.store)
        assert staging.sql("SELECT * FROM balances") == 'demo-"é\\|7'

    copy = copy_of(units, server)
    assert call(units.units["a"].public, "POST /accounts/real").value == 9
    units.sql("UPDATE leasehold_objects.objects SET changed_at = '2027-01-31 14:10Z' WHERE key = 'real'")
    follow("Repair damaged objects", COPY_URL=copy)
    assert units.sql("SELECT balance FROM balances WHERE account = 'real'") == "8"


def test_the_manuals_whole_dump_restores_objects_and_their_rows_as_of_one_moment(units, server):
    def follow(pattern, url):
        [command] = re.findall(f"`({pattern})`", (ROOT / "docs/operate/backup.md").read_text())
        script = command.replace("=URL", '="$DATABASE_URL"')
        run("env", f"PATH={PROGRAMS}:/usr/bin:/bin", f"DATABASE_URL={url}", "bash", "-c", script, cwd=units.folder)

    units.sql("CREATE TABLE balances (account text PRIMARY KEY, balance bigint NOT NULL)")
    unit = units.up("a", *ACCOUNTS).await_ready()
    assert call(unit.public, "POST /accounts/ann").value == 1
    follow(r"pg_dump [^`]*all\.dump[^`]*", units.store)
    assert call(unit.public, "POST /accounts/ann").value == 2
    units.stop("a")

    units.store = postgres_url(server.port, server.create_database())
    follow(r"pg_restore [^`]*all\.dump", units.store)
    assert units.sql("SELECT * FROM balances") == "ann|1"

    restored = units.up("b", *ACCOUNTS).await_ready()
    assert call(restored.public, "POST /accounts/ann").value == 2
    assert units.sql("SELECT * FROM balances") == "ann|2"
