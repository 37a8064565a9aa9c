"""Quotas, with an application in the other language as the rival."""

import pytest

from system.clients.world import COMMANDS, World
from testbed.clusters.local import LONG, T
from testbed.scripted import App
from testbed.waiting import wait_for

TAKEN = "reserved"
EXHAUSTED = "QUOTA_EXHAUSTED"


def rivals(world: World, *definition: str, lease: float = LONG, **options: object) -> tuple[App, App]:
    world.cluster(2, lease=lease)
    world.admin("quota", "set", "q", *definition)
    [other] = COMMANDS.keys() - {world.language}
    return world.start("h1", **options), world.start("h2", language=other)


def test_both_languages_share_the_slots_and_a_freed_one_goes_to_who_waits(world: World) -> None:
    h1, h2 = rivals(world, "--concurrency=2")
    assert (h1.ask("reserve", name="a"), h2.ask("reserve", name="b")) == (TAKEN, TAKEN)
    assert h1.ask("reserve", name="c", timeout=0.1) != TAKEN
    waiting = h2.send("reserve", name="c")
    assert h2.ask("reserve", name="d", timeout=0.1) != TAKEN and not h2.events("reply", id=waiting)
    h1.ask("settle", name="a")
    assert h2.reply(waiting) == TAKEN


@pytest.mark.slow
def test_a_budget_counts_what_was_used_and_takes_back_the_rest(world: World) -> None:
    h1, h2 = rivals(world, "--capacity=100", "--when-exhausted=reject", lease=T)
    for name, end in (("a", {"used": 10}), ("b", {"cancel": True}), ("c", {})):
        assert h1.ask("reserve", name=name, amount=30) == TAKEN
        h1.ask("settle", name=name, **end)
    wait_for("the rest", lambda: h2.ask("reserve", name="d", amount=60) == TAKEN, 0.05)
    assert (h1.ask("reserve", name="e"), h2.ask("reserve", name="e")) == (EXHAUSTED, EXHAUSTED)


@pytest.mark.slow
def test_the_slot_of_a_killed_application_comes_back_without_waiting_for_the_lease(world: World) -> None:
    h1, h2 = rivals(world, "--concurrency=1")
    assert h1.ask("reserve", name="a") == TAKEN
    waiting = h2.send("reserve", name="b")
    h1.kill()
    assert h2.reply(waiting) == TAKEN


@pytest.mark.slow
def test_a_slot_stays_taken_through_a_short_cut_and_is_lost_before_the_rival_gets_it_after_a_long_one(
    world: World,
) -> None:
    relay, path = world.relay_to(world.sidecar()[1])
    h1, h2 = rivals(world, "--concurrency=1", socket=path, stall_timeout=T)
    assert h1.ask("reserve", name="a") == TAKEN
    waiting = h2.send("reserve", name="b")
    relay.cut = True
    wait_for("the cut", lambda: not relay.peers)
    relay.cut = False
    wait_for("the holder's answer", lambda: h1.ask("owner_of", key="a"))
    assert h2.ask("reserve", name="c", timeout=0.5) != TAKEN
    assert not h1.events("slot_lost") and not h2.events("reply", id=waiting)
    relay.cut = True
    assert h2.reply(waiting) == TAKEN
    assert h1.logs("slot_lost").at < h2.logs("reply", id=waiting).at + 0.5


@pytest.mark.slow
def test_a_reservation_that_is_given_up_while_it_waits_takes_no_slot(world: World) -> None:
    h1, h2 = rivals(world, "--concurrency=1")
    assert h2.ask("reserve", name="a") == TAKEN
    assert h1.ask("reserve", name="b", abandon=0.2) == "abandoned"
    h2.ask("settle", name="a")
    assert h1.ask("reserve", name="c") == TAKEN
    h1.ask("settle", name="c")
    assert h2.ask("reserve", name="d") == TAKEN


@pytest.mark.slow
def test_an_unknown_quota_and_an_amount_above_the_limit_are_refused_with_their_codes(world: World) -> None:
    h1, _ = rivals(world, "--concurrency=1")
    assert h1.ask("reserve", name="a", quota="other") == "QUOTA_UNKNOWN"
    assert h1.ask("reserve", name="a", amount=2) == "QUOTA_TOO_LARGE"
