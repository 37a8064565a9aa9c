"""`status` names why the database does not serve, and callers are told that nothing was stored."""

import contextlib
import re
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import pytest

from system.up.programs import APP, JOB, KEY, VISITS, key_of, visit
from testbed.calls import call, succeeds
from testbed.clusters.units import LocalUnits, Unit, Variables
from testbed.commands import attempt, run
from testbed.marks import slow
from testbed.processes import Child, frozen
from testbed.stores.pgbouncer import PgBouncer
from testbed.stores.postgres import PROGRAMS, PostgresServer
from testbed.waiting import poll, wait_for

NOT_STORED = (503, "STORE_UNAVAILABLE")
POLL_S = 0.5


def await_cause(units: LocalUnits, pattern: str) -> None:
    """Waits until `status` fails, and prints a match."""
    printed = []

    def is_named() -> bool:
        status = units.run("status")
        printed.append(status.stdout + status.stderr)
        return status.returncode != 0 and bool(re.search(pattern, printed[-1]))

    assert poll(is_named, POLL_S), printed[-1]


def await_cure(units: LocalUnits) -> None:
    assert poll(lambda: units.run("status").returncode == 0, POLL_S), units.run("status")


@contextlib.contextmanager
def transaction(units: LocalUnits, statement: str) -> Iterator[str]:
    """Keeps a transaction open after its statement. Gives what that has printed."""
    command = [PROGRAMS / "psql", units.store, "-XAtq", "-c", f"BEGIN; {statement}", "-c", "SELECT 'open'", "-f", "-"]
    client = Child(units, "psql", command)
    try:
        wait_for("the transaction", lambda: client.must_run() or client.log.read_text().endswith("open\n"))
        yield client.log.read_text().removesuffix("open\n").strip()
    finally:
        client.kill()


def own_server(units: LocalUnits) -> PostgresServer:
    """For faults that would reach the databases of other tests."""
    (server := PostgresServer(units, "fsync=off")).start()
    units.store = server.url
    return server


@pytest.mark.slow
def test_u17_a_database_that_does_not_answer_in_time_is_not_said_to_refuse_writes(units: LocalUnits) -> None:
    def ask() -> str:
        return call(unit.address("manager_http"), "GET /v1/may-restart", **token)[2]

    server = own_server(units)
    unit = units.up("a").await_ready()
    token = {"leasehold-join-token": units.tokens()["join"]}
    with frozen(server.process):
        assert poll(lambda: "the database is slow or unreachable" in ask(), POLL_S), ask()
        assert "accepts writes" not in ask() + unit.output()


@pytest.mark.slow
def test_u17_a_read_only_database_is_named_and_a_call_that_never_ran_gets_503(units: LocalUnits) -> None:
    def set_read_only(value: str) -> None:
        server.sql(f"ALTER SYSTEM SET default_transaction_read_only = {value}")
        server.sql("SELECT pg_reload_conf()")

    server = own_server(units)
    unit = units.up("a", "--key", "path:/calls/{key}", *APP).await_ready()
    set_read_only("on")
    unit.await_output("lost shard")
    assert call(unit.public, "GET /calls/ann").error == (503, "UNREACHABLE")
    await_cause(units, "database read-only: .*default_transaction_read_only")
    set_read_only("off")
    await_cure(units)
    assert call(unit.public, "GET /calls/ann").value == {"visits": 1}


@pytest.mark.slow
def test_u17_a_full_disk_is_named(folder: str) -> None:
    """It needs root. The table of objects has a small disk to itself."""
    (disk := Path(folder, "disk")).mkdir()
    with contextlib.ExitStack() as stack:
        run("mount", "-t", "tmpfs", "-o", "size=1m,mode=700,uid=postgres", "tmpfs", disk)
        stack.callback(run, "umount", disk)
        own_server(units := stack.enter_context(LocalUnits(folder, "")))
        unit = units.up("a", *KEY, *APP).await_ready()
        units.sql(f"CREATE TABLESPACE small LOCATION '{disk}'")
        units.sql("ALTER TABLE leasehold_objects.objects SET TABLESPACE small")
        assert attempt("dd", "if=/dev/zero", f"of={disk}/ballast", "bs=1M", "count=2").returncode
        assert call(unit.public, "GET /visits/ann").error == NOT_STORED
        await_cause(units, "database full on .*: free space")
        (disk / "ballast").unlink()
        assert visit(unit.public, "ann") == 1
        await_cure(units)


@pytest.mark.slow
def test_u17_a_locked_table_of_objects_is_named_and_its_commits_are_not_stored(units: LocalUnits) -> None:
    unit = units.up("a", *KEY, *APP).await_ready()
    with transaction(units, "LOCK leasehold_objects.objects IN SHARE MODE; SELECT pg_backend_pid()") as pid:
        with ThreadPoolExecutor(4) as threads:
            assert set(threads.map(lambda key: call(unit.public, f"GET /visits/{key}").error, "abcd")) == {NOT_STORED}
        await_cause(units, f"session {pid} locks the table leasehold_objects.objects; database locked: end the transaction")
    assert visit(unit.public, "a") == 1
    await_cure(units)


@pytest.mark.slow
@pytest.mark.parametrize("table", ["head", "managers"])
def test_u17_a_locked_table_of_the_managers_is_named(units: LocalUnits, table: str) -> None:
    unit = units.up("a", *APP).await_ready()
    with transaction(units, f"LOCK leasehold.{table}"):
        if table == "head":
            unit.await_output("lost shard")
        await_cause(units, "database locked: end the transaction")
    await_cure(units)


@pytest.mark.slow
def test_a_transaction_that_blocks_vacuum_is_a_note_that_fails_no_status(units: LocalUnits) -> None:
    own_server(units)
    units.up("a", *APP).await_ready()
    await_cure(units)

    with transaction(units, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT pg_backend_pid()") as pid:
        # A unit renews its row so often in a little over two hours.
        units.sql("DO $$ BEGIN FOR i IN 1..3700 LOOP UPDATE leasehold.managers SET seen = now(); COMMIT; END LOOP; END $$")
        note = f"note: vacuum is blocked, so PostgreSQL gets slower by the hour: session {pid} "
        wait_for("the note", lambda: note in (status := units.run("status")).stdout and status.returncode == 0, POLL_S)
    wait_for("the note to go", lambda: "vacuum" not in units.run("status").stdout, POLL_S)


@pytest.mark.parametrize("limit", [slow("default_pool_size"), "max_client_conn"])
def test_u17_a_full_pooler_is_named_by_status_and_by_a_unit_that_starts(
    units: LocalUnits, server: PostgresServer, limit: str
) -> None:
    pooler = PgBouncer(units, server, units.store)
    units.store = pooler.url
    with transaction(units, "SELECT 1"):
        pooler.set(limit, 1)
        await_cause(units, "pooler full: raise its pool size, or set --max-sessions")
        (unit := units.up("a", *APP)).await_output("pooler full")
        pooler.set(limit, 40)
        unit.await_ready()


@contextlib.contextmanager
def tolerant_load(serving: list[Unit]) -> Iterator[None]:
    """Calls may fail meanwhile. Each must count as its answer has said."""
    done = Event()

    def keep_calling(caller: int) -> None:
        address, statuses = serving[caller % len(serving)].public, Counter[int]()
        while not done.wait(0.02):
            statuses[call(address, f"POST /calls/{caller}").status] += 1
        assert statuses.keys() <= {200, 503, 504}, statuses
        assert 0 <= visit(address, caller) - 1 - statuses[200] <= statuses[504], statuses

    with ThreadPoolExecutor(4) as threads:
        callers = [threads.submit(keep_calling, it) for it in range(4)]
        try:
            yield
        finally:
            done.set()
    for caller in callers:
        caller.result()


@pytest.mark.slow
@pytest.mark.parametrize("is_busy", [False, True])
def test_u17_a_pooler_is_switched_to_transaction_mode_and_back(units: LocalUnits, server: PostgresServer, is_busy: bool) -> None:
    def search_paths() -> set[str]:
        """What other clients get, from more sessions than the units have had."""
        with contextlib.ExitStack() as stack:
            return {stack.enter_context(transaction(units, "SHOW search_path")) for _ in range(24)}

    pooler = PgBouncer(units, server, units.store)
    units.store = pooler.url
    units.await_start(*(both := [units.up(name, *KEY, *APP) for name in "ab"]))
    assert visit(both[0].public, "ann") == 1
    with tolerant_load(both) if is_busy else contextlib.nullcontext():
        pooler.set("pool_mode", "transaction")
        for unit in both:
            unit.await_output("lost shard")
        assert search_paths() == {'"$user", public'}
        await_cause(units, "pooler in transaction mode: .*pool_mode = session")
        pooler.set("pool_mode", "session")
        await_cure(units)
    assert [visit(it.public, "ann") for it in both] == [2, 3]
    assert not re.findall(".*(?:corrupt|panic|SQLSTATE (?:42|26|22)).*", "".join(it.output() for it in both))


def with_clock(units: LocalUnits, offset_s: int) -> Variables:
    """The variables of a unit whose clock is wrong by so much. Another call changes that."""
    (file := units.folder / "clock").with_suffix(".new").write_text(f"{offset_s:+}\n")
    file.with_suffix(".new").replace(file)
    [library] = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    return {"LD_PRELOAD": library, "FAKETIME_TIMESTAMP_FILE": file, "FAKETIME_DONT_FAKE_MONOTONIC": 1}


@pytest.mark.slow
@pytest.mark.parametrize("language", ["python", "node", "rust"])
def test_u17_a_clock_that_is_behind_is_named_and_its_calls_get_503(units: LocalUnits, language: str) -> None:
    command, request = (JOB[language], "POST /slow") if language == "rust" else (VISITS[language][0], "GET /calls/ann")
    unit = units.up("a", *command, **with_clock(units, -600)).await_ready()
    assert call(unit.public, request).error == NOT_STORED
    await_cause(units, r"clock skew on .*: its clock is (59\d|600) s behind the database's; synchronise")


@pytest.mark.slow
def test_u17_an_owner_whose_clock_is_ahead_refuses_with_503_until_it_is_within_30_s(units: LocalUnits) -> None:
    units.await_start(caller := units.up("a", *APP), owner := units.up("b", *APP, **with_clock(units, 600)))
    request = f"GET /calls/{key_of(units, owner)}"
    assert call(caller.public, request).error == NOT_STORED
    await_cause(units, r"clock skew on .* ahead of the database's")
    with_clock(units, 25)
    await_cure(units)
    assert succeeds(caller.public, request)


@pytest.mark.slow
@pytest.mark.parametrize("offset_s", [-120, 120])
def test_u17_timers_keep_their_owners_clock(units: LocalUnits, offset_s: int) -> None:
    unit = units.up("a", *JOB["python"], **with_clock(units, offset_s)).await_ready()
    due = wait_for("a second report", lambda: re.findall(r"the report for ([\d.]+)", unit.output())[1:])
    assert 0 <= time.time() + offset_s - float(due[-1]) < 60
