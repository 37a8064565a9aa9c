"""W13: the application is frozen past its deadline, while its holder runs and reaches no manager."""

import re
import time

import pytest

from system.clients.world import World
from testbed.clusters.local import LONG, T
from testbed.relay import Relay
from testbed.scripted import App
from testbed.waiting import wait_for

KEPT = "it keeps its shards while no leader grants"


def stalled_in_an_outage(world: World, lease: float, awaited: str, probe: bool = True) -> tuple[App, dict[int, int], Relay]:
    """Returns once the holder of the frozen application has logged `awaited`."""
    world.cluster(2, lease=lease)
    relay, managers = world.relay_to_manager()
    h1 = world.start("h1", {"probe": probe}, managers=managers, stall_timeout=T)
    held = h1.holds(2)
    # Only the end of an open stream makes the holder call before its renewal is due.
    wait_for("the stream's first set", lambda: re.search(r"leasehold_executor_pushes_total\{.*\} [1-9]", h1.ask("metrics")))
    relay.cut = True
    wait_for("the outage", lambda: "a call to the manager failed" in h1.log.read_text())
    h1.freeze()
    wait_for(awaited, lambda: awaited in h1.log.read_text())
    return h1, held, relay


def test_w13_a_stall_during_an_outage_costs_no_epoch(world: World) -> None:
    # A call that is frozen half-way would check its lease on waking, and that costs the shard.
    h1, held, relay = stalled_in_an_outage(world, LONG, KEPT, probe=False)
    call = h1.send("enter", shard=0)
    h1.thaw()
    assert h1.reply(call) == {"epoch": held[0]}
    relay.cut = False
    world.start("h2").holds(1)
    assert h1.holds(1).items() <= held.items() and not h1.events("lost")


@pytest.mark.slow
def test_w13_a_stall_in_which_the_holders_lease_lapsed_costs_the_shards(world: World) -> None:
    h1, held, relay = stalled_in_an_outage(world, 2 * T, "lease lapsed")
    relay.cut = False
    world.start("h2").holds(2)
    call = h1.send("enter", shard=0)
    h1.thaw()
    assert h1.reply(call) != {"epoch": held[0]}
    assert h1.logs("lost", 2).why == "LEASE_ENDED"


@pytest.mark.slow
def test_w13_a_leader_that_returns_during_the_stall_takes_the_shards(world: World) -> None:
    h1, _, relay = stalled_in_an_outage(world, LONG, KEPT)
    relay.cut = False
    world.start("h2").holds(2)
    woke = time.monotonic()
    h1.thaw()
    h1.logs("lost", 2)
    assert not h1.events("revoked") and all(it.epoch > 1 for it in h1.events("served", since=woke))
