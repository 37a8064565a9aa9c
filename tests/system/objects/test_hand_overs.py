"""No cycle of calls can wait (M3). The grace is far longer than a test's patience, unless a test sets it."""

import pytest

from system.objects.cluster import SHARDS, Cluster, Row, note, now_ms
from testbed.calls import answer
from testbed.clusters.local import G
from testbed.waiting import wait_for


def test_m3_a_call_inside_a_turn_fails_at_once_and_points_to_send(shared: Cluster) -> None:
    app, key, other = shared.owner, shared.key(), shared.key(1)
    for target in (key, other):
        assert app.open(key, ["add", 1], ["call", target]).error == (500, "NESTED_TURN")
        assert "send" in app.last_error()
        assert shared.spare.call(key, "run_async", [["add", 1], ["call", target]]).status == 500
        assert "send" in shared.spare.last_error()
    assert (shared.room(key), shared.room(other)) == (None, None)


def test_m3_a_turn_may_read_any_room_and_an_alarm_may_call_its_own(shared: Cluster) -> None:
    app, key, other = shared.owner, shared.key(), shared.key(1)
    app.call(other, "add", 7)
    with shared.busy(other):
        assert app.run(key, ["add", 1], ["ask", key], ["ask", other], note("a"), ["alarm", now_ms()])[:3] == [1, 0, 7]
    wait_for("the alarm to end", lambda: shared.room(key).alarm is None)
    assert shared.notes(key) == ["a", "alarm"]


def test_m3_a_request_that_has_made_a_call_is_not_sent_elsewhere(shared: Cluster) -> None:
    key = shared.key()
    response = shared.spare.call(key, "add", 1, next=key)
    assert (response.status, response.is_not_mine, shared.room(key).n) == (500, False, 1)


@pytest.mark.slow
def test_m3_a_leaving_shard_admits_a_call_of_the_request_that_holds_it_and_no_other(shared: Cluster) -> None:
    former, next_owner, key, other = shared.owner, shared.spare, shared.key(), shared.key()
    with shared.holding(key):
        holder = former.begin_call(other, "run", [["say", "holder"], note("holder")], enter=key, tag=key)
        former.logs("begun", key)
        shared.begin_move()
        wait_for("the hand-over to begin", lambda: 0 not in former.held())
        stranger = former.begin_call(other, "run", [["say", other], note("stranger")])
        assert former.call(other, "add", 1, timeout=1).error == (503, "UNREACHABLE")
    assert (answer(holder).value, answer(stranger).value) == ([None, 1], [None, 2])
    shared.finish_move()
    assert (other in former.events("ran"), other in next_owner.events("ran"), shared.room(other).n) == (False, True, 0)


@pytest.mark.slow
def test_m3_two_requests_that_call_each_others_leaving_shards_block_no_move(fresh: Cluster) -> None:
    apps = [fresh.boot(), fresh.app()]
    for app in reversed(apps):
        app.holds(SHARDS // 2)
    shards = [min(app.held()) for app in apps]
    keys = [fresh.key(shard) for shard in shards]
    with fresh.holding("both"):
        pending = [app.begin_call(keys[1 - at], "add", 1, enter=keys[at], tag="both") for at, app in enumerate(apps)]
        for app in apps:
            app.logs("begun", "both")
        for shard, app in zip(shards, reversed(apps), strict=True):
            fresh.admin("move", shard, "--to", app.name)
        wait_for("both hand-overs", lambda: all(it not in app.held() for it, app in zip(shards, apps, strict=True)))
    assert [answer(it).value for it in pending] == [1, 1]
    wait_for("both moves", lambda: shards[0] in apps[1].held() and shards[1] in apps[0].held())


def test_m3_a_hand_over_waits_for_a_method_and_its_waiting_calls_go_to_the_next_owner(shared: Cluster) -> None:
    former, key = shared.owner, shared.key()
    with shared.holding(key):
        running = shared.spare.begin_call(key, "run_async", [note("running"), ["hold", key]])
        former.logs("begun", key)
        waiting = shared.enqueue(key, ["say", key], note("waiting"))
        shared.begin_move()
        former.reports("waiting_turns", 0)
        assert 0 not in shared.spare.held()
    assert (answer(running).value, answer(waiting).value) == ([1, None], [None, 2])
    assert (key in former.events("ran"), key in shared.finish_move().events("ran")) == (False, True)


@pytest.mark.slow
def test_m3_a_method_that_outlasts_the_grace_takes_effect_only_at_the_next_owner(fresh: Cluster) -> None:
    fresh.boot(grace=2 * G)
    fresh.add_spare()
    with fresh.holding("slow"):
        pending = fresh.spare.begin_call("a", "run_async", [["add", 1], ["hold", "slow"]], timeout=55)
        fresh.owner.logs("begun", "slow")
        fresh.move()
    assert answer(pending).value == [1, None]
    assert (fresh.owner.events("begun"), fresh.room("a")) == (["slow"], Row(1, 1))
