"""A7 and A8 under `up`: what others do to the database does not make a unit forget what it has acknowledged."""

import re

import pytest

from system.up.programs import APP, KEY, visit
from system.up.test_causes import POLL_S, await_cause, await_cure, own_server
from system.up.test_dev import Dev
from testbed.calls import call
from testbed.clusters.units import LocalUnits, Unit
from testbed.processes import frozen
from testbed.stores.postgres import ROLE
from testbed.waiting import wait_for

LOST = "lacks this cluster's mark.*`shard-manager objects accept-database`"
# A request for a shard without an owner is refused after this time.
SHORT_WAIT = {"LEASEHOLD__ROUTE__CALL_DEADLINE": "1s"}


def start(units: LocalUnits, name: str) -> Unit:
    return units.up(name, *KEY, *APP, **SHORT_WAIT)


def with_one_visit(units: LocalUnits) -> Unit:
    unit = start(units, "a").await_ready()
    wait_for("a visit to be stored", lambda: call(unit.public, "GET /visits/ann").status == 200)
    return unit


def assert_refuses(units: LocalUnits, unit: Unit) -> None:
    await_cause(units, LOST)
    wait_for("the shards to be given up", lambda: not any(it["address"] for it in units.assignments()))
    assert call(unit.public, "GET /visits/ann").status == 503
    wait_for("the health path to say why", lambda: re.search(LOST, call(unit.public, "GET /readyz").text))
    assert not unit.is_ready()


@pytest.mark.slow
def test_a7_a_unit_whose_schema_is_dropped_is_not_ready_until_a_command_says_so(units: LocalUnits) -> None:
    unit = with_one_visit(units)
    units.sql("DROP SCHEMA leasehold_objects CASCADE")
    assert_refuses(units, unit)
    assert "this login may not" not in unit.output()

    units.admin("objects", "accept-database")
    assert visit(unit.await_ready().public, "ann") == 1


@pytest.mark.slow
def test_a7_a_dropped_schema_is_no_first_start_until_a_command_says_so(units: LocalUnits) -> None:
    with_one_visit(units)
    units.stop("a")
    units.sql("DROP SCHEMA leasehold_objects CASCADE")

    unit = start(units, "b")
    assert_refuses(units, unit)

    units.admin("objects", "accept-database")
    assert visit(unit.await_ready().public, "ann") == 1


@pytest.mark.slow
def test_a7_a_running_unit_writes_the_mark_back_when_both_schemas_are_dropped(units: LocalUnits) -> None:
    unit = with_one_visit(units)
    units.sql("DROP SCHEMA leasehold, leasehold_objects CASCADE")
    assert_refuses(units, unit)
    remembered = "SELECT count(*) FROM leasehold.records WHERE key LIKE 'database_mark/%'"
    wait_for("the mark to be written back", lambda: units.sql(remembered) == "1", POLL_S)

    units.stop("a")
    assert_refuses(units, start(units, "b"))


@pytest.mark.slow
def test_a7_a_manager_writes_the_mark_back_for_an_application_that_starts_again(units: LocalUnits) -> None:
    unit = with_one_visit(units)
    application = unit.application()
    with frozen(application):
        units.sql("DROP SCHEMA leasehold, leasehold_objects CASCADE")
        units.kill_with_children(application)
    assert_refuses(units, unit)


@pytest.mark.slow
def test_a7_dev_refuses_a_kept_folder_that_has_lost_its_objects(folder: str) -> None:
    with Dev(folder) as dev:
        kept = dev.folder / "kept"
        dev.start("--keep", kept, *KEY, *APP)
        assert visit(dev.address, "ann") == 1
        dev.stop("dev")
        for file in kept.glob("objects.db*"):
            file.unlink()

        log = dev.launch("--keep", kept, *KEY, *APP).log
        wait_for("the refusal", lambda: dev.process.must_run() or re.search(LOST, log.read_text()))
        assert call(dev.address, "GET /readyz").status == 503


@pytest.mark.slow
def test_a8_writes_after_a_reload_that_turns_synchronous_commit_off_survive_a_crash(units: LocalUnits) -> None:
    server = own_server(units)
    # An asynchronous commit would stay in memory for this long.
    server.sql("ALTER SYSTEM SET wal_writer_delay = '10s'")
    unit = units.up("a", *KEY, *APP).await_ready()
    visit(unit.public, "ann")

    server.sql("ALTER SYSTEM SET synchronous_commit = off")
    server.sql("SELECT pg_reload_conf()")
    wait_for("the reload", lambda: server.sql("SHOW synchronous_commit") == "off")
    acknowledged = max(visit(unit.public, "ann") for _ in range(20))

    server.crash()
    units.kill_with_children(unit)
    server.start()
    assert server.sql("SELECT version FROM leasehold_objects.objects") == str(acknowledged)


@pytest.mark.slow
def test_a8_an_object_that_a_policy_hides_is_not_served_from_its_initial_state(units: LocalUnits) -> None:
    server = own_server(units)
    server.sql("CREATE ROLE shop LOGIN; GRANT CREATE ON DATABASE postgres TO shop")
    units.store = units.store.replace(f"//{ROLE}@", "//shop@")
    assert visit(units.up("a", *KEY, *APP).await_ready().public, "ann") == 1
    units.stop("a")
    server.sql("ALTER TABLE leasehold_objects.objects ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")

    unit = units.up("b", *KEY, *APP).await_ready()
    assert call(unit.public, "GET /visits/ann").status == 503
    await_cause(units, "row-level security on .*BYPASSRLS")

    server.sql("ALTER ROLE shop BYPASSRLS")
    await_cure(units)
    assert visit(unit.public, "ann") == 2
