"""Units with `--peers`. `make demo NAME=up` shows them through a long outage."""

import stat

import pytest

from system.up.programs import APP, KEY, listed, visit
from testbed.calls import call, passes
from testbed.clusters.units import LocalUnits
from testbed.stores.postgres import postgres_server, postgres_url
from testbed.waiting import poll, wait_for

SECRET = "0123456789abcdef-chosen"


def has_manager(unit):
    return unit.must_run() or passes(unit.address("manager_http"), "/livez")


@pytest.mark.slow
def test_u6_the_listed_units_are_the_managers_and_witnesses_and_no_other_is(units):
    peers = listed(3)
    witnesses = [units.up(f"listed-{number}", **it) for number, it in enumerate(peers)]
    unit = units.up("a", *KEY, *APP, LEASEHOLD_PEERS=peers[0]["LEASEHOLD_PEERS"]).await_ready()
    assert visit(unit.public, "ann") == 1
    assert all(has_manager(it.await_ready()) for it in witnesses) and not has_manager(unit)
    wait_for("three managers", lambda: len(units.report("status")["managers"]) == 3, 0.2)
    status = units.report("status")
    # The lease of witnesses is 6 s, and that without them is 9 s.
    assert status["notes"] == [] and 0 < status["executors"][0]["lease_remaining_ms"] <= 6000


@pytest.mark.slow
def test_u6_a_listed_unit_whose_name_is_answered_waits(units):
    [peer] = listed(1)
    first = units.up("first", *KEY, *APP, **peer).await_ready()
    second = units.up("second", *KEY, *APP, **peer)
    second.await_output("another process answers")
    assert not poll(lambda: second.must_run() or second.is_ready() or second.children(), patience=2)
    assert visit(first.public, "ann") == 1
    units.stop("first")
    assert visit(second.await_ready().public, "ann") == 2


@pytest.mark.slow
@pytest.mark.parametrize("source", ["disk", "variable"])
def test_u2_a_listed_unit_starts_without_the_database(folder, source):
    with postgres_server("fsync=off") as server, LocalUnits(folder, postgres_url(server.port)) as units:
        [peer], state = listed(1), units.folder / "state"
        variables = peer | {"STATE_DIRECTORY": state, "LEASEHOLD_SECRET": SECRET if source == "variable" else None}
        units.up("a", **variables).await_ready()
        tokens = units.tokens()
        if source == "disk":
            assert stat.S_IMODE((state / "shop.secret").stat().st_mode) == 0o600
        else:
            assert not (state / "shop.secret").exists()
        server.crash()
        units.stop("a")
        unit = units.up("a", **variables)
        wait_for("its manager", lambda: has_manager(unit))

        def status(token):
            return call(unit.address("manager_http"), "GET /v1/status", Authorization=f"Bearer {token}").status

        assert status(tokens["admin"]) not in (401, 403) and status("0" * 64) in (401, 403)
        server.start()
        units.leader()
