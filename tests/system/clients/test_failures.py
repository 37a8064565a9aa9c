"""The application, its holder or both are killed, frozen or stopped."""

import signal
import time

import pytest

from system.clients.world import PORTABLE, SUCCESSOR_LEASE, World
from testbed.clusters.local import LONG, G, T
from testbed.waiting import wait_for


def test_the_shards_of_a_killed_application_move_at_once_even_if_its_process_group_is_killed(world: World) -> None:
    world.cluster(4)
    h1, h2 = world.two()
    holder = h1.holder()
    h1.kill_group()
    h2.holds(4)
    wait_for("the holder's end", holder.has_ended)


def test_after_its_holder_is_killed_an_application_gets_a_new_one_and_its_share_without_waiting_for_the_lease(
    world: World,
) -> None:
    world.cluster(4, lease=SUCCESSOR_LEASE)
    h1, h2 = world.two()
    held, holder, began = h1.held(), h1.holder(), time.monotonic()
    holder.kill()
    h1.logs("lost", 2)
    assert all(epoch > held.get(shard, 0) for shard, epoch in h1.holds(2).items())
    h2.holds(2)
    assert h1.holder().pid != holder.pid
    assert not [it for it in h1.events("revoked", since=began) if held.get(it.shard) == it.epoch]


@pytest.mark.slow
@pytest.mark.skipif(PORTABLE, reason="a successor waits for the lease")
def test_an_application_serves_on_while_no_holder_runs_and_is_back_well_before_the_lease_ends(world: World) -> None:
    world.cluster(4, lease=60)
    holder, path = world.sidecar()
    h1, h2 = world.two(socket=path, stall_timeout=None)
    held, began = h1.held(), time.monotonic()
    holder.kill()
    h1.logs("served", since=time.monotonic() + 2)
    assert h1.held() == held and not world.journal.callbacks(since=began)
    world.sidecar()
    h1.logs("lost", 2)
    assert all(epoch > held.get(shard, 0) for shard, epoch in h1.holds(2).items())
    h2.holds(2)
    assert time.monotonic() < began + 20


@pytest.mark.slow
def test_a_new_holder_frees_nothing_that_a_frozen_application_may_still_serve(world: World) -> None:
    world.cluster(2, lease=SUCCESSOR_LEASE)
    holder, path = world.sidecar()
    h1, h2 = world.two(socket=path, stall_timeout=T)
    h1.freeze()
    holder.kill()
    world.sidecar()
    successor = world.start("h1", socket=path, stall_timeout=T)
    wait_for("both shards to be served", lambda: len(successor.held() | h2.held()) == 2)
    h1.thaw()
    assert h1.logs("lost").why == "LEASE_ENDED"


@pytest.mark.slow
def test_with_a_frozen_holder_the_application_refuses_by_itself_after_valid_ms(world: World) -> None:
    world.cluster(2)
    h1 = world.start("h1", stall_timeout=T)
    held, holder = h1.holds(2), h1.holder()
    frozen = holder.freeze()
    assert h1.logs("lost", 2).why == "LEASE_ENDED"
    assert frozen + T / 2 < h1.events("served")[-1].at < frozen + T
    assert h1.ask("enter", shard=0)["reason"] == "SHARDING_NOT_READY"
    assert not h1.ask("state")["ready"] and not h1.events("revoked")
    holder.thaw()
    assert all(epoch > held[shard] for shard, epoch in h1.holds(2).items())


@pytest.mark.slow
def test_a_frozen_application_keeps_a_drained_shard_for_valid_ms_although_its_grace_is_shorter(world: World) -> None:
    world.cluster(1)
    h1, h2 = world.two(grace=0.2, stall_timeout=2 * T)
    h1.logs("served", since=time.monotonic())
    h1.freeze()
    world.admin("drain", "h1")
    promised = max(it.until for it in h1.events("served"))
    assert time.monotonic() + G < promised <= h2.logs("assigned").at
    call = h1.send("enter", shard=0)
    h1.thaw()
    assert "reason" in h1.reply(call)
    h1.logs("lost")
    assert not h1.events("revoked")


def test_a_call_after_the_event_loop_was_blocked_past_valid_ms_is_refused_before_any_timer_runs(world: World) -> None:
    world.cluster(1)
    h1 = world.start("h1", stall_timeout=1)
    held = h1.holds(1)
    # Only the holder's word could let the assignment go on.
    h1.holder().freeze()
    assert h1.ask("enter", shard=0, block=1.1) != {"epoch": held[0]}


@pytest.mark.slow
def test_when_application_and_holder_are_both_killed_the_shards_move_after_the_lease(world: World) -> None:
    world.cluster(4, lease=T)
    h1, h2 = world.two()
    holder = h1.holder()
    holder.freeze()
    h1.kill()
    holder.kill()
    h2.holds(4)
    world.start("h1").holds(2)


@pytest.mark.slow
def test_when_both_are_killed_a_successor_with_the_identity_file_waits_only_for_the_stall_timeout(world: World) -> None:
    world.cluster(4, lease=SUCCESSOR_LEASE)
    options = {"identity_file": str(world.folder / "h1.identity"), "stall_timeout": T}
    h1, h2 = world.two(**options)
    holder = h1.holder()
    holder.freeze()
    h1.kill()
    holder.kill()
    world.start("h1", **options).holds(2)
    h2.holds(2)


@pytest.mark.slow
def test_a_stopped_sidecar_hands_over_in_order_and_the_application_joins_its_successor(world: World) -> None:
    world.cluster(4)
    holder, path = world.sidecar()
    h1, h2 = world.two({"flush": 0.1}, socket=path, stop_drain=LONG)
    began = time.monotonic()
    holder.signal(signal.SIGTERM)
    assert holder.exit_code() == 0
    h2.holds(4)
    assert len(h1.events("flushed", since=began)) == 2 and not h1.events("lost")
    assert not h1.ask("state")["ready"]
    world.sidecar()
    h1.holds(2)
    wait_for("h1 to be ready", lambda: h1.ask("state")["ready"])


@pytest.mark.slow
def test_a_forked_child_that_outlives_the_application_does_not_keep_its_shards(world: World) -> None:
    world.cluster(2)
    h1, h2 = world.two()
    child = world.adopt(h1.ask("fork", shard=min(h1.held())))
    h1.kill()
    h2.holds(2)
    assert not child.has_ended()


@pytest.mark.parametrize("world", ["python"], indirect=True)  # A child of Node shares no memory with its parent.
def test_a_forked_child_is_refused_and_told_why_while_its_parent_serves_on(world: World) -> None:
    world.cluster(1)
    h1 = world.start("h1")
    held = h1.holds(1)
    child = world.adopt(h1.ask("fork", shard=0))
    [refusal] = wait_for("the child's call", lambda: world.journal.all("forked"))
    assert "fork" in refusal.why
    child.kill()
    wait_for("the holder's answer", lambda: h1.ask("owner_of", key="a"))
    assert h1.held() == held


@pytest.mark.slow
def test_an_application_whose_name_was_taken_ends_with_an_error(world: World) -> None:
    world.cluster(2, lease=T)
    first = world.start("h1")
    first.holds(2)
    world.start("h1").holds(2)
    assert first.logs("ended").value in ("REJECTED", "FAILED")
    assert first.exit_code() == 1


def test_a_new_holder_does_not_join_a_cluster_in_which_keys_have_other_shards(world: World) -> None:
    world.cluster(2)
    relay, managers = world.relay_to_manager()
    h1 = world.start("h1", managers=managers)
    h1.holds(2)
    world.cluster(3)
    relay.target = world.manager_socket()
    h1.holder().kill()
    assert h1.logs("ended").value == "REJECTED"
    assert len(h1.events("assigned")) == 2
