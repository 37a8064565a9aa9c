"""A unit with a broken link. `make demo NAME=links` breaks every kind, in a network."""

import pytest

from system.up.programs import HANGING, KEY, key_of, visit
from testbed.clusters.units import CUT_OFF
from testbed.marks import slow
from testbed.ports import free_port
from testbed.relay import Relay
from testbed.waiting import PATIENCE, wait_for


@pytest.mark.parametrize("language", ["python", slow("node"), slow("rust")])
def test_u15_a_unit_that_loses_the_database_steps_aside_and_returns(units, server, request, language):
    relay = Relay(("127.0.0.1", port := free_port()), ("127.0.0.1", server.port))
    request.addfinalizer(relay.stop)
    other = units.up("a", *KEY, *HANGING[language]).await_ready()
    unit = units.up("b", *KEY, *HANGING[language], LEASEHOLD_STORE=units.store.replace(f":{server.port}", f":{port}"))
    units.await_start(unit)
    key, link = key_of(units, unit), f"unit 127.0.0.1:{unit.cluster_port} cannot reach the database"
    assert visit(other.public, key) == 1

    relay.cut = True
    wait_for("it to step aside", lambda: unit.health() == CUT_OFF, 0.5, 3 * PATIENCE)
    unit.await_output(f"this unit steps aside, because {link}")
    wait_for("`status` to name the link", lambda: link in " ".join(units.run("status").stdout.split()), 0.5)
    wait_for("its shards to move", lambda: {it["address"] for it in units.assignments()} == {other.address("application")}, 0.5)
    assert visit(other.public, key) == 2

    relay.cut = False
    units.await_start(unit)
    assert visit(unit.public, key) == 3
    assert unit.output().count("the application is started") == 1
