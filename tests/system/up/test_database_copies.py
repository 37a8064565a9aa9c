"""A copy of the database, made while the original's units run, is another cluster."""

import contextlib
from collections.abc import Iterator

import pytest

from system.up.programs import APP, KEY, listed, visit
from testbed.calls import call
from testbed.clusters.units import LocalUnits, Unit
from testbed.commands import run
from testbed.stores.postgres import PROGRAMS, UNPRIVILEGED, PostgresServer, postgres_url
from testbed.stores.sql import Postgres
from testbed.waiting import wait_for


def dump(units: LocalUnits, server: PostgresServer) -> str:
    """On the same server, where the sessions that its rows name are alive."""
    url, file = postgres_url(server.port, server.create_database()), units.folder / "dump"
    run(PROGRAMS / "pg_dump", "--format=custom", "--file", file, units.store)
    run(PROGRAMS / "pg_restore", "--dbname", url, file)
    return url


def snapshot(units: LocalUnits, server: PostgresServer) -> str:
    copy = PostgresServer(units, "fsync=off", name="snapshot")
    units.folder.chmod(0o733)
    source = ("--dbname", server.url, "--checkpoint=fast", "--no-sync", "--no-manifest")
    run(*UNPRIVILEGED, PROGRAMS / "pg_basebackup", *source, "--pgdata", copy.data)
    copy.start()
    return units.store.replace(f":{server.port}/", f":{copy.port}/")


@contextlib.contextmanager
def staging_on(url: str, production: LocalUnits) -> Iterator[LocalUnits]:
    (folder := production.folder / "copy").mkdir()
    with LocalUnits(folder, url) as staging:
        try:
            yield staging
        finally:
            staging.print_logs(25)


def await_visit(unit: Unit, name: str) -> int:
    """Calls from the moment that the port is open."""
    unit.await_health(".")
    answers = iter(lambda: call(unit.public, f"GET /visits/{name}"), None)
    return wait_for("a visit", lambda: (it := next(answers)).status == 200 and it.value["visits"])


def test_u10_a_command_on_a_copy_does_not_reach_the_original(pair, server):
    unit, name = pair.units["a"], "copied"
    assert visit(unit.public, name) == 1
    deleted = pair.attempt("shard-manager", "objects", "delete", "visits", name, "--store", dump(pair, server))
    assert visit(unit.public, name) == 2
    assert deleted.returncode == 69 and "no unit of shop runs" in deleted.stderr, deleted


@pytest.mark.slow
@pytest.mark.parametrize("copy", [dump, snapshot])
def test_u10_units_workers_and_commands_on_a_copy_change_only_the_copy(units, server, copy):
    original = units.up("a", *KEY, *APP).await_ready()
    assert [visit(original.public, name) for name in ("ann", "bob")] == [1, 1]
    with staging_on(copy(units, server), units) as staging:
        assert staging.run("objects", "delete", "visits", "bob").returncode == 69
        unit = staging.up("s", *KEY, *APP)
        worker = staging.up("w", "--worker", *APP, "worker", APP_STAYS_S=600)
        staging.leader()
        staging.run("objects", "delete", "visits", "bob", "--timeout=2s")
        assert await_visit(unit, "ann") == 2
        worker.await_output("the worker has counted")
        assert [visit(original.public, name) for name in ("ann", "bob", "from-worker")] == [2, 2, 1]


@pytest.mark.slow
def test_u10_the_originals_leader_is_not_followed_while_a_takeover_holds_the_copys_lock(units, server):
    units.up("a").await_ready()
    with staging_on(dump(units, server), units) as staging:
        with contextlib.closing(Postgres(staging.store)) as taker:
            taker.sql("SELECT pg_advisory_lock(hashtextextended('leasehold cluster shop', 0))")
            unit = staging.up("s")
            unit.await_output("no heartbeat has committed")
        assert staging.leader() is unit and "another leader is followed" not in unit.output()


@pytest.mark.slow
def test_u10_the_originals_witnesses_are_not_polled_and_the_guides_steps_end_the_wait(units, server):
    original = units.up("a", *KEY, *APP, **listed(1)[0]).await_ready()
    assert visit(original.public, "ann") == 1
    stored = "SELECT count(*) FROM leasehold.executors"
    with staging_on(dump(units, server), units) as staging:
        unit = staging.up("s", *KEY, *APP, **listed(1)[0])
        unit.await_output("nor seen to use this database")
        wait_for("the copy's own executor", lambda: staging.sql(stored) == "2")
        assert not unit.is_ready()
        staging.stop("s")
        staging.sql("DROP SCHEMA leasehold CASCADE")
        run(staging.bin / "shard-manager", "objects", "secret", "--store", staging.store, "--namespace=shop", "--replace")
        assert await_visit(staging.up("t", *KEY, *APP), "ann") == 2
        assert staging.tokens()["secret"] != units.tokens()["secret"]
    assert visit(original.public, "ann") == 2


@pytest.mark.slow
def test_u10_a_standby_that_takes_over_withholds_no_table(units):
    first = units.up("a", *KEY, *APP).await_ready()
    units.await_start(second := units.up("b", *KEY, *APP))
    assert units.leader() is first
    units.kill_with_children(first)
    assert units.leader() is second and len(units.assignments()) == units.shards
    assert "withheld" not in second.output()


@pytest.mark.slow
def test_u10_a_leader_that_has_just_started_gives_its_table_out_once_the_executors_have_renewed(units):
    [peer] = listed(1)
    units.up("manager", **peer)
    unit = units.up("a", *KEY, *APP, LEASEHOLD_PEERS=peer["LEASEHOLD_PEERS"]).await_ready()
    before = units.report("status")["executors"][0]["id"]
    units.units["manager"].kill()
    manager = units.up("again", *KEY, **peer).await_ready()
    assert "withheld" in manager.output() and [await_visit(it, "ann") for it in (manager, unit)] == [1, 2]
    assert units.report("status")["executors"][0]["id"] == before
