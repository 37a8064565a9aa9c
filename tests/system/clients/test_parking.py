"""Shards that nobody may load."""

import json

import pytest

from system.clients.world import World
from testbed.calls import call
from testbed.waiting import PATIENCE, wait_for


def test_callers_and_drains_do_not_wait_for_a_parked_shard(world: World) -> None:
    world.cluster(4)
    h1, h2 = world.two({"probe": False})
    gateway, key = world.gateway(), world.key_of(3)
    world.admin("park", 3, "--reason", "damaged")
    status = world.says("shard 3 is parked", "status")
    assert status.returncode == 1 and "damaged" in status.stdout
    wait_for("the gauge", lambda: "leasehold_shards_parked 1" in call(world.manager_http, "GET /metrics").text)
    for address in (gateway, h1.address):
        wait_for("the routing table", lambda: "parked" in call(address, f"GET /keys/{key}").text)  # noqa: B023
        code, headers, body = call(address, f"GET /keys/{key}")
        assert (code, headers["retry-after"]) == (503, "1")
        assert json.loads(body).items() >= {"reason": "SHARD_UNASSIGNED", "parked": "true"}.items()
    assert h1.ask("enter", key=key, patience=10 * PATIENCE)["reason"] == "SHARD_UNASSIGNED"
    world.admin("drain", "h1", "--wait")
    world.admin("unpark", 3)
    h2.holds(4)
    wait_for("an answer", lambda: call(gateway, f"GET /keys/{key}").status == 200)


@pytest.mark.slow
def test_a_holder_reports_the_shard_that_its_application_was_loading_when_it_ended(world: World) -> None:
    world.cluster(4)
    for name in ("h1", "h2"):
        host = world.start(name, {"hang": [2]})
        world.says(f"1 of 4 shards is not served yet: loading on {name}", "status")
        host.kill()
        world.says("no executor is registered", "status")
    world.says("two processes ended or lost their leases while loading shard 2:", "status")
