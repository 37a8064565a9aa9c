"""What a handler and its leases can rely on."""

import json
import time
import uuid

import pytest

from system.clients.world import World
from testbed.calls import call
from testbed.clusters.local import LONG, G, T
from testbed.waiting import wait_for


def test_e8_a_fenced_shard_is_lost_and_loaded_afresh_above_the_recorded_epoch(world: World) -> None:
    world.cluster(2)
    h1 = world.start("h1", {"recorded": {1: 41}})
    assert h1.holds(2) == {0: 1, 1: 42}
    h1.ask("fenced", shard=0, recorded=100)
    assert h1.logs("lost", shard=0).why == "FENCED"
    assert h1.holds(2) == {0: 101, 1: 42}
    assert not h1.events("revoked")


@pytest.mark.slow
def test_e8_a_shard_that_lapsed_only_in_the_application_is_never_loaded_twice_under_one_epoch(world: World) -> None:
    """The holder is frozen, so the manager goes on counting the shards as owned."""
    world.cluster(2)
    h1 = world.start("h1", stall_timeout=1)
    holder = h1.holder()
    for _ in range(3):
        held, began = h1.holds(2), time.monotonic()
        holder.freeze()
        h1.logs("lost", 2, since=began)
        holder.thaw()
        assert all(epoch > held[shard] for shard, epoch in h1.holds(2).items())


def test_e8_epochs_beyond_the_precision_of_a_double_stay_exact(world: World) -> None:
    world.cluster(1)
    h1 = world.start("h1", {"recorded": {0: str(2**53)}})
    assert h1.holds(1) == {0: 2**53 + 1}


def test_e1_a_hand_over_admits_no_new_call_and_waits_for_the_running_one(world: World) -> None:
    world.cluster(1)
    h1, h2 = world.two()
    h1.ask("enter", shard=0, keep=True)
    world.admin("drain", "h1")
    wait_for("h1 to refuse", lambda: h1.ask("enter", shard=0).get("reason") == "HANDOFF_IN_PROGRESS")
    waiting = h1.send("enter", key="a", patience=LONG)
    assert h1.ask("write", shard=0) == "written"
    assert not h1.events("revoked") and not h2.events("assigned")
    h1.ask("end_calls")
    assert h1.reply(waiting) == {"reason": "WRONG_OWNER", "owner": "h2"}
    h2.holds(1)
    assert h1.events("flushed") and h1.ask("write", shard=0) == "over"


@pytest.mark.slow
def test_e2_a_loss_does_not_wait_for_a_running_call_and_stops_guarded_work(world: World) -> None:
    world.cluster(1)
    h1 = world.start("h1", {"task": "stubborn"}, stall_timeout=T)
    h1.holds(1)
    h1.ask("enter", shard=0, keep=True)
    guarded = h1.send("guard", shard=0)
    h1.holder().freeze()
    assert h1.logs("lost").why == "LEASE_ENDED"
    assert h1.reply(guarded) == "over"
    h1.logs("task_cancelled")


def test_e7_callbacks_that_fail_or_hang_cost_only_their_own_shard(world: World) -> None:
    world.cluster(4)
    h1 = world.start("h1", {"refuse": {0: "a bug in the service"}, "hang": [1], "fail_flush": [2], "fail_lost": True})
    assert list(h1.holds(2)) == [2, 3]
    world.says("a bug in the service", "explain", 0)
    h1.ask("leave")
    assert [it.shard for it in h1.events("flushed")] == [3]
    assert sorted(it.shard for it in h1.events("lost")) == [1, 2]
    assert "without its flush" in h1.log.read_text()


@pytest.mark.parametrize("has_handler", [True, False])
def test_the_holder_logs_a_missed_flush_only_for_a_service_with_a_handler(world: World, has_handler: bool) -> None:
    world.cluster(1, lease=T)
    h1, h2 = world.two({"handler": has_handler, "probe": False}, grace=G)

    # Only the holder can log while its application is frozen.
    h1.freeze()
    world.admin("drain", "h1")
    h2.holds(1)

    log = h1.log.read_text()
    assert "outlasted the grace" in log
    assert ("without its flush" in log) == has_handler


def test_e10_a_task_is_told_of_the_hand_over_and_ends_before_on_revoked(world: World) -> None:
    world.cluster(1)
    h1, h2 = world.two({"task": "polite"})
    world.admin("drain", "h1")
    h2.holds(1)
    steps = [it.event for it in h1.events("task_told", "task_ended", "task_cancelled", "revoked", "flushed")]
    assert steps == ["task_told", "task_ended", "revoked", "flushed"]


@pytest.mark.slow
def test_e10_a_task_that_goes_on_is_cancelled_at_half_the_grace_and_the_shard_is_still_flushed(world: World) -> None:
    world.cluster(1)
    h1, h2 = world.two({"task": "stubborn"}, grace=6)
    world.admin("drain", "h1")
    h2.holds(1)
    steps = h1.events("task_told", "task_ended", "task_cancelled", "revoked", "flushed", "lost")
    assert [it.event for it in steps] == ["task_told", "task_cancelled", "revoked", "flushed"]
    assert 2 < steps[1].at - steps[0].at < 4


def test_e10_a_task_that_fails_gives_its_shard_back(world: World) -> None:
    world.cluster(1)
    h1, h2 = world.two()
    h1.ask("spawn_failing", shard=0, why="a bug in the loop")
    h2.holds(1)
    assert h1.events("flushed") and not h1.events("lost")
    assert "a bug in the loop" in world.admin("explain", 0)


def test_a_shard_that_is_given_back_is_flushed_and_moves_while_the_others_stay(world: World) -> None:
    world.cluster(4)
    h1, h2 = world.two({"flush": 0.05})
    world.admin("rebalance", "pause")
    (given, _), kept = h1.held().items()
    h1.ask("give_back", shard=given, why="its cache is damaged")
    assert "reason" in h1.ask("enter", shard=given)
    assert given in h2.holds(3) and h1.held() == dict([kept])
    assert h1.events("flushed", shard=given) and not h1.events("lost")
    assert "its cache is damaged" in world.admin("explain", given)


def test_a_shard_that_is_given_back_returns_under_a_new_epoch_if_nobody_else_takes_it(world: World) -> None:
    world.cluster(1, lease=T)
    h1 = world.start("h1")
    held = h1.holds(1)
    h1.ask("give_back", shard=0, why="its cache is damaged")
    h1.logs("flushed")
    assert h1.holds(1)[0] > held[0]


def test_p4_the_owner_serves_while_the_target_prepares_and_the_prepared_state_is_promoted(world: World) -> None:
    world.cluster(1)
    h1 = world.start("h1")
    h1.holds(1)
    h2 = world.start("h2", {"prepare": "wait"})
    world.admin("drain", "h1")
    h2.logs("prepare")
    wait_for("the status to show it", lambda: world.executor("h2")["preparing"] == 1)
    h1.logs("served", since=time.monotonic())
    assert not h1.events("revoked") and "reason" in h2.ask("enter", shard=0)
    h2.ask("end_preparing")
    h2.holds(1)
    assert [it.event for it in world.journal.callbacks(host="h2")] == ["prepare", "promoted", "loaded"]
    assert h2.logs("promoted").value == "preparation 1"


@pytest.mark.slow
def test_p4_a_preparation_that_fails_costs_no_service(world: World) -> None:
    world.cluster(2)
    h1 = world.start("h1")
    held = h1.holds(2)
    h2 = world.start("h2", {"prepare": "fail"})
    world.says("cannot read ahead", "status")
    assert (h1.held(), h2.held()) == (held, {}) and not h1.events("revoked")
    assert not h2.ask("state")["settled"]


@pytest.mark.slow
def test_p4_the_state_of_a_move_that_was_called_off_is_not_promoted_later(world: World) -> None:
    world.cluster(1)
    h1 = world.start("h1")
    h1.holds(1)
    h2 = world.start("h2", {"prepare": "wait"})
    world.admin("drain", "h1")
    h2.logs("prepare")
    world.move_all(h2, h1)
    h2.logs("broken_off")
    h2.ask("end_preparing")
    world.move_all(h1, h2)
    assert h2.logs("promoted").value == "preparation 2"


@pytest.mark.slow
def test_p1_an_application_settles_only_when_its_share_is_loaded(world: World) -> None:
    world.cluster(2)
    world.start("h1").holds(2)
    h2 = world.start("h2", {"load": 2})
    wait_for("h2 to settle", lambda: h2.ask("state")["settled"])
    assert h2.events("loaded")


@pytest.mark.slow
def test_p7_calls_and_costs_move_shards_by_load_and_status_shows_what_is_in_memory(world: World) -> None:
    world.cluster(4, "rebalance.by=load", lease=T)
    h1, h2 = world.two({"probe": False, "items": 3})
    wait_for("the count of items", lambda: world.executor("h1")["condition"]["agents"] == 6, 0.05)
    called, costly = h1.held()
    h1.send("keep_busy", shard=called, calls=5, cost=0)
    h2.send("keep_busy", shard=called, calls=5, cost=0)
    h1.send("keep_busy", shard=costly, calls=0, cost=5)
    h2.send("keep_busy", shard=costly, calls=0, cost=5)
    wait_for("the busy shards to part", lambda: len({called, costly} & h2.held().keys()) == 1, 0.05)

    def loads() -> list[int]:
        return [world.executor(name)["load_per_min"] or 0 for name in ("h1", "h2")]

    # Each counts 5 every 50 ms, which is 6,000 a minute.
    wait_for("both loads in the status", lambda: all(3000 < it < 7000 for it in loads()), 0.05)


def test_a_refusal_has_the_status_headers_and_body_of_the_rust_library(world: World) -> None:
    world.cluster(2)
    h1, h2 = world.two()
    [(shard, epoch)] = h2.held().items()
    path = f"/keys/{world.key_of(shard)}"
    status, headers, text = wait_for("the redirect", lambda: (answer := call(h1.address, f"GET {path}")).status != 503 and answer)
    named = [headers[f"Leasehold-{name}"] for name in ("Owner", "Shard", "Epoch")]
    assert (status, named) == (421, [f"h2 {h2.address}", str(shard), str(epoch)])
    assert headers["Content-Type"] == "application/problem+json"
    body = json.loads(text)
    assert (body["status"], body["reason"], body["title"]) == (421, "WRONG_OWNER", "wrong owner")
    assert body["detail"] == f"shard {shard} is owned by h2 at epoch {epoch}; send the call to {h2.address}"
    assert uuid.UUID(body["owner_id"]) and body["revision"].isdecimal()
    assert h1.ask("enter", shard=2)["reason"] == "INVALID_FIELD"

    h2.ask("enter", shard=shard, keep=True)
    world.admin("drain", "h2")
    status, headers, text = wait_for("the refusal", lambda: (answer := call(h2.address, f"GET {path}")).status != 200 and answer)
    assert (status, json.loads(text)["reason"]) == (503, "HANDOFF_IN_PROGRESS")
    assert (headers["Leasehold-Shard"], headers["Retry-After"], headers["Leasehold-Owner"]) == (str(shard), "1", None)
