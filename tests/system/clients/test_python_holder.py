"""The Python package replaces a frozen holder, and no other."""

import time

import pytest

from system.clients.world import SUCCESSOR_LEASE, World
from testbed.clusters.local import T
from testbed.waiting import wait_for

pytestmark = pytest.mark.parametrize("world", ["python"], indirect=True)

# Longer than a holder may be silent.
PAUSE = 7


@pytest.mark.slow
def test_a_frozen_holder_is_replaced_once_the_shards_are_lost(world: World) -> None:
    world.cluster(2, lease=SUCCESSOR_LEASE)
    h1 = world.start("h1", stall_timeout=T)
    held, holder = h1.holds(2), h1.holder()
    holder.freeze()
    wait_for("the holder's end", holder.has_ended)
    assert all(epoch > held[shard] for shard, epoch in h1.holds(2).items())


@pytest.mark.slow
def test_a_holder_stays_if_the_application_was_paused_too_or_its_shards_are_still_valid(world: World) -> None:
    world.cluster(3)
    apps = alone, both, valid = (
        world.start("h1", stall_timeout=T),
        world.start("h2", stall_timeout=T),
        world.start("h3"),
    )
    holders = [app.holder() for app in apps]
    valid.holds(1)
    for process in (alone, both, *holders[1:]):
        process.freeze()
    time.sleep(PAUSE)
    for app in (alone, both):
        app.thaw()
        app.ask("state")
    for holder in holders[1:]:
        holder.thaw()
    for app in apps:
        wait_for(f"{app.name} to be ready", lambda app=app: app.ask("state")["ready"])
    assert not any(holder.has_ended() for holder in holders) and not valid.events("lost")
