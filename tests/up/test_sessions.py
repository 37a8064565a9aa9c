"""A unit serves on four sessions, and takes more only while the server has room."""

import contextlib
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from programs import APP, KEY, visit

from testbed.stores.postgres import ROLE
from testbed.waiting import wait_for

CALLERS = 12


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


@pytest.mark.short
def test_a_unit_starts_and_serves_on_four_sessions(server, units):
    sessions = limit_connections(server, units, 4)
    with load([units.up("a", *KEY, *APP).await_ready()]):
        wait_for("four sessions", lambda: sessions() == 4)


def test_three_units_are_replaced_with_a_surge_on_twenty_connections(server, units):
    sessions = limit_connections(server, units, 20)
    serving = [units.up(f"old-{number}", *KEY, *APP) for number in range(3)]
    units.await_start(*serving)
    with load(serving) as goes_on:
        for number, old in enumerate(serving):
            goes_on()
            units.await_start(new := units.up(f"new-{number}", *KEY, *APP))
            assert len(units.report("status")["executors"]) == 4
            serving[number] = new
            goes_on()
            units.stop(old.name)
            units.await_balance(3)
    wait_for("twelve sessions", lambda: sessions() == 12, 0.2)
    assert units.run("status").returncode == 0


def test_a_standby_takes_over_while_the_server_gives_no_session(server, units):
    sessions = limit_connections(server, units, 20)
    units.await_start(*[units.up(name, *KEY, *APP) for name in "ab"])
    wait_for("eight sessions", lambda: sessions() == 8, 0.2)
    server.sql(f"ALTER ROLE {units.sql('SELECT current_user')} CONNECTION LIMIT 0")
    units.stop(units.leader().name)
    with load([units.leader()]):
        wait_for("four sessions", lambda: sessions() == 4)
