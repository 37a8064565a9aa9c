"""A unit serves on four sessions, and takes more only while the server has room."""

import contextlib
import os
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from system.up.programs import APP, KEY, visit
from testbed.clusters.units import LocalUnits
from testbed.processes import Group
from testbed.stores.pgbouncer import PgBouncer
from testbed.stores.postgres import ROLE, PostgresServer
from testbed.waiting import wait_for

CALLERS = 12
# Loads then wait for commits, which makes a pool grow.
SLOW_INSERTS = """
    CREATE FUNCTION public.slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.05); RETURN NEW; END';
    CREATE TRIGGER slow BEFORE INSERT ON {schema}.objects FOR EACH ROW EXECUTE FUNCTION public.slow()
"""
SESSIONS_OF_OBJECTS = (
    "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'leasehold-objects'"
)


def limit_connections(server, units, limit):
    """Gives the units a role of their own. Returns a function that counts its sessions."""
    role = units.sql("SELECT current_database()")
    server.sql(f"CREATE ROLE {role} LOGIN CONNECTION LIMIT {limit}; GRANT CREATE ON DATABASE {role} TO {role}")
    units.store = units.store.replace(f"//{ROLE}@", f"//{role}@")
    return lambda: int(server.sql(f"SELECT count(*) FROM pg_stat_activity WHERE usename = '{role}'"))


@contextlib.contextmanager
def load(serving):
    """Calls the units of a list that may change. Every call must succeed, and count once. New keys cause loads."""
    counts, done = Counter(), threading.Event()

    def keep_calling(caller):
        while not done.is_set():
            key, earlier = divmod(counts[caller], 3)
            assert visit(serving[caller % len(serving)].public, f"{id(done)}-{caller}-{key}") == earlier + 1
            counts[caller] += 1

    def goes_on():
        before = counts.copy()
        wait_for("more calls", lambda: any(it.done() for it in callers) or all(counts[it] > before[it] + 5 for it in range(CALLERS)))
        for caller in callers:
            assert not caller.done(), caller.result()

    with ThreadPoolExecutor(CALLERS) as threads:
        callers = [threads.submit(keep_calling, it) for it in range(CALLERS)]
        try:
            yield goes_on
            goes_on()
        finally:
            done.set()


def test_a_unit_starts_and_serves_on_four_sessions(server, units):
    sessions = limit_connections(server, units, 4)
    with load([units.up("a", *KEY, *APP).await_ready()]):
        wait_for("four sessions", lambda: sessions() == 4)


@pytest.mark.psql
@pytest.mark.parametrize("is_pooled", [False, True])
def test_the_roles_transaction_timeout_ends_no_session(folder, is_pooled):
    with Group(folder) as group:
        server = PostgresServer(group, "fsync=off")
        server.programs = Path(os.environ["PSQL"]).parent
        server.start()
        (home := group.folder / "units").mkdir()

        with LocalUnits(home, server.url) as units:
            if is_pooled:
                units.store = PgBouncer(group, server, server.url, size=15).url
            server.sql(f"ALTER ROLE {ROLE} SET transaction_timeout = '1s'")
            unit = units.up("a", *KEY, *APP).await_ready()
            server.sql(SLOW_INSERTS.format(schema="leasehold_objects").replace("0.05", "1.5"))

            assert visit(unit.public, "ann") == 1
            assert "transaction timeout" not in server.process.log.read_text()


def test_b2_a_unit_whose_application_gets_no_session_says_so(server, units):
    role = units.sql("SELECT current_database()")
    limit_connections(server, units, 3)
    # The application starts only once the unit has taken all sessions.
    go = units.folder / "go"
    unit = units.up("a", *KEY, "--", "sh", "-c", 'until test -e "$0"; do sleep 0.1; done; exec "$@"', go, *APP[1:])
    units.leader()
    go.touch()
    unit.await_health("too many connections: raise max_connections")

    server.sql(f"ALTER ROLE {role} CONNECTION LIMIT -1")
    unit.await_ready()


def replace_three_units(units, *flags):
    serving = [units.up(f"old-{number}", *flags, *KEY, *APP) for number in range(3)]
    units.await_start(*serving)
    with load(serving) as goes_on:
        for number, old in enumerate(serving):
            goes_on()
            units.await_start(new := units.up(f"new-{number}", *flags, *KEY, *APP))
            assert len(units.report("status")["executors"]) == 4
            serving[number] = new
            goes_on()
            units.stop(old.name)
            units.await_balance(3)


@pytest.mark.slow
def test_three_units_are_replaced_with_a_surge_on_twenty_connections(server, units):
    sessions = limit_connections(server, units, 20)
    replace_three_units(units)
    wait_for("twelve sessions", lambda: sessions() == 12, 0.2)
    assert units.run("status").returncode == 0


@pytest.mark.slow
def test_u17_three_capped_units_are_replaced_with_a_surge_on_a_session_pool_of_fifteen(server, units):
    units.store = PgBouncer(units, server, units.store, size=15).url
    replace_three_units(units, "--max-sessions", 4)
    wait_for("status to pass", lambda: units.run("status").returncode == 0)


@pytest.mark.slow
@pytest.mark.parametrize("partitions", [0, 4])
def test_u17_a_busy_unit_keeps_no_more_sessions_than_its_cap(units, partitions):
    if partitions:
        units.admin("objects", "distribute", "--partitions", partitions, "--without-citus")
    unit = units.up("a", *KEY, *APP, LEASEHOLD_MAX_SESSIONS=4).await_ready()
    units.sql(SLOW_INSERTS.format(schema="leasehold_partitions" if partitions else "leasehold_objects"))
    with load([unit]) as goes_on:
        for _ in range(3):
            goes_on()
            assert units.sql(SESSIONS_OF_OBJECTS) == "1"


def test_u17_a_cap_below_what_a_unit_needs_is_refused(units):
    assert "at least 5" in units.up("a", "--copies", 2, "--max-sessions", 4, *APP).refusal(64)


@pytest.mark.slow
def test_a_standby_takes_over_while_the_server_gives_no_session(server, units):
    sessions = limit_connections(server, units, 20)
    units.await_start(*[units.up(name, *KEY, *APP) for name in "ab"])
    wait_for("eight sessions", lambda: sessions() == 8, 0.2)
    server.sql(f"ALTER ROLE {units.sql('SELECT current_user')} CONNECTION LIMIT 0")
    units.stop(units.leader().name)
    with load([units.leader()]):
        wait_for("four sessions", lambda: sessions() == 4)
