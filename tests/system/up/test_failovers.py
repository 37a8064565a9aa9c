"""Units without `--peers`, whose PostgreSQL fails over to an asynchronous replica, or is switched over."""

import signal
import tempfile

import pytest

from system.up.programs import APP, KEY, key_in, visit
from testbed.calls import call
from testbed.clusters.units import LocalUnits
from testbed.processes import Group
from testbed.stores.postgres import DATABASE
from testbed.stores.postgres_pair import ROLE, PostgresPair
from testbed.waiting import wait_for

SWITCHED_OVER = "the new timeline has all commits and all managers"
EPOCH_BASE = 2**32
SHORT_WAIT = {"LEASEHOLD__LEADERSHIP__DEMOTION_TIME": "1s", "LEASEHOLD__LEASE__DURATION": "6s"}


@pytest.fixture
def servers():
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, Group(folder) as group:
        pair = PostgresPair(group)
        pair.synchronous = False
        pair.start_all()
        yield pair


@pytest.fixture
def units(servers, folder):
    hosts = ",".join(f"{it.host}:{it.port}" for it in (servers.primary, servers.replica))
    with LocalUnits(folder, f"postgres://{ROLE}@{hosts}/{DATABASE}") as units:
        yield units
        units.print_logs(25)


def next_visit(unit, name):
    """The count after the first visit that is served."""

    def served():
        answer = call(unit.public, f"GET /visits/{name}")
        return answer.status == 200 and answer.value["visits"]

    return wait_for(f"a visit of {name} to be served", served, 0.5, 150)


def await_notes(server, count):
    """Waits until so many managers have noted a grant."""
    noted = "SELECT count(*) FROM leasehold.manager_notes JOIN leasehold.managers USING (cluster, address)"
    wait_for("the managers' notes", lambda: server.sql(f"{noted} WHERE note::json->'granted'->'era' IS NOT NULL") == str(count))


def stop_replication(servers):
    servers.wait_until_caught_up()
    servers.primary.admit("host all all samenet trust")
    servers.primary.sql("SELECT pg_reload_conf()")
    ended = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication"
    wait_for("the replica to be cut off", lambda: servers.primary.sql(ended) == "0")


def test_a6_a_planned_switchover_costs_no_demotion_time(servers, units):
    both = [units.up(name, *KEY, *APP, LEASEHOLD__LEADERSHIP__DEMOTION_TIME="1h") for name in "ab"]
    units.await_start(*both)
    await_notes(servers.primary, 2)
    assert visit(both[0].public, "ann") == 1

    servers.primary.process.signal(signal.SIGINT)
    assert servers.primary.process.exit_code() == 0
    servers.promote()
    wait_for("the proof", lambda: any(SWITCHED_OVER in it.output() for it in both))
    assert next_visit(both[1], "ann") == 2


@pytest.mark.slow
def test_a6_a_shard_whose_move_a_failover_has_lost_gets_an_epoch_above_the_lost_one(servers, units):
    first = units.up("a", *KEY, *APP, **SHORT_WAIT).await_ready()
    stop_replication(servers)
    second = units.up("b", *KEY, *APP, **SHORT_WAIT)
    units.await_start(second)
    moved = {it["shard"] for it in units.assignments() if it["address"] == second.address("application")}

    servers.primary.crash()
    servers.promote()
    wait_for("the recovery", lambda: "shards move again" in first.output() + second.output())
    assert next_visit(first, key_in(moved, units.shards)) == 1
    assert all(it["epoch"] > EPOCH_BASE for it in units.assignments() if it["shard"] in moved)
    assert SWITCHED_OVER not in first.output() + second.output()


@pytest.mark.slow
def test_a6_a_restarted_unit_refuses_the_former_primary_until_an_operator_accepts_it(servers, units):
    unit = units.up("a", *KEY, *APP, **SHORT_WAIT).await_ready()
    assert visit(unit.public, "ann") == 1
    servers.wait_until_caught_up()
    servers.primary.crash()
    servers.promote()
    assert next_visit(unit, "ann") == 2
    remembered = units.folder / "a/.local/state/leasehold/shop.timeline"
    wait_for("the timeline to be remembered", lambda: '"number":2' in remembered.read_text())

    units.stop("a")
    servers.replica.crash()
    servers.primary.start()
    unit = units.up("a", *KEY, *APP, **SHORT_WAIT)
    wait_for("the refusal", lambda: "accept-timeline 1" in units.run("status").stdout)
    assert not unit.is_ready()

    units.admin("accept-timeline", "1", "--reason=lost")
    assert next_visit(unit.await_ready(), "ann") == 2
    assert min(it["epoch"] for it in units.assignments()) > 2 * EPOCH_BASE
