"""Failures that users of similar systems reported. They are numbered as in tests/cases.md; 70 and 71 need a holder."""

import json
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from system.clients.callers import calling
from system.clients.world import PORTABLE, World
from testbed.calls import call
from testbed.clusters.local import LONG, G, T
from testbed.marks import slow
from testbed.paths import ROOT
from testbed.waiting import PATIENCE, wait_for

# Added to the upper bound of a time, for a machine that has other work.
BUSY = 1.0


@pytest.mark.slow
def test_case_65_a_loss_interrupts_a_hand_over_and_the_late_flush_is_refused(world: World) -> None:
    world.cluster(1, lease=T)
    relay, managers = world.relay_to_manager()
    h1, h2 = world.two({"flush": 8}, grace=10, managers=managers)
    world.admin("drain", "h1")
    revoked = h1.logs("revoked")
    relay.silent, cut = True, time.monotonic()
    lost, begun = h1.logs("lost"), h2.logs("assigned")
    assert lost.why == "LEASE_ENDED"
    assert lost.at < cut + T + BUSY and begun.at < cut + T + 1 + BUSY
    assert h1.ask("write", shard=0) == "over"
    assert revoked.at < lost.at < revoked.at + 8
    h1.logs("not_flushed")
    assert not h1.events("flushed")
    assert "without its flush" in h1.log.read_text()


@pytest.mark.parametrize("moves", [2, slow(100)])
def test_case_66_the_next_owner_begins_after_on_revoked_has_ended(world: World, moves: int) -> None:
    world.cluster(1)
    source, target = world.two({"flush": 0.2})
    began = time.monotonic()
    for _ in range(moves):
        world.move_all(source, target)
        target.holds(1)
        source, target = target, source
    steps = [it.event for it in world.journal.callbacks(since=began)]
    assert steps == ["revoked", "flushed", "assigned", "loaded"] * moves


@pytest.mark.slow
def test_case_66_an_on_revoked_that_never_returns_costs_the_grace(world: World) -> None:
    world.cluster(1)
    h1, h2 = world.two({"flush": LONG}, grace=G)
    began = time.monotonic()
    world.admin("drain", "h1")
    lost, begun = h1.logs("lost"), h2.logs("assigned")
    assert lost.why == "GRACE_OVER"
    assert lost.at < begun.at and began + G <= begun.at
    assert "for h1 to let go" in world.admin("explain", 0)
    assert "without its flush" in h1.log.read_text()


@pytest.mark.slow
@pytest.mark.parametrize("with_holder", [False, True], ids=["alone", "with_its_holder"])
def test_case_67_a_frozen_application_loses_each_shard_once_flushes_none_and_gets_its_share_back(
    world: World, with_holder: bool
) -> None:
    world.cluster(8, lease=T)
    h1, h2 = world.two(stall_timeout=None, grace=G)
    held, frozen = h1.held(), [h1, h1.holder()] if with_holder else [h1]
    began = max(process.freeze() for process in frozen)
    h2.holds(8)
    write = h1.send("write", shard=min(held))
    for process in frozen:
        process.thaw()
    assert h1.reply(write) == "over"
    h1.logs("lost", 4, since=began)
    assert all(epoch > held.get(shard, 0) for shard, epoch in h1.holds(4).items())
    lost = sorted((it.shard, it.epoch, it.why) for it in h1.events("lost", since=began))
    assert lost == [(shard, epoch, "LEASE_ENDED") for shard, epoch in held.items()]
    assert not h1.events("revoked", "flushed", since=began)


@pytest.mark.slow
def test_case_68_a_refused_shard_goes_elsewhere_and_one_refused_by_all_is_reported_and_rarely_offered(
    world: World,
) -> None:
    world.cluster(4, lease=T)
    h2 = world.start("h2", {"refuse": {0: "no such tenant database"}})
    h2.holds(3)
    h1 = world.start("h1")
    wait_for("h1 to have the refused shard", lambda: 0 in h1.held())
    h1.holds(2)
    others, began = h2.holds(2), time.monotonic()
    time.sleep(2 * T)  # Nothing must happen, so there is no condition to wait for.
    assert not world.journal.callbacks(since=began)
    assert world.run("status").returncode == 0

    h1.ask("script", refuse={0: "wrong schema"})
    h1.ask("fenced", shard=0, recorded=0)
    assert world.says("shard 0 is refused", "status").returncode == 1
    assert "no such tenant database" in world.says("wrong schema", "explain", 0).stdout
    began = time.monotonic()
    time.sleep(4 * T)  # The window in which offers are counted.
    assert 1 <= len(world.journal.all("refusing", since=began)) <= 6
    assert not h2.events("lost") and len(others.items() & h2.held().items()) >= 1

    h1.ask("script", refuse={})
    wait_for("h1 to accept it", lambda: 0 in h1.held())


def test_case_69_an_unfit_application_hands_everything_over_and_gets_nothing_until_it_is_fit(world: World) -> None:
    world.cluster(4)
    h1, h2 = world.two({"flush": 0.05})
    began = time.monotonic()
    h1.ask("unfit", why="disk gone")
    h2.holds(4)
    assert world.says("h1 is unfit: disk gone", "status").returncode == 1
    assert world.run("move", 0, "--to", "h1").returncode != 0
    wait_for("h1 not to be ready", lambda: not h1.ask("state")["ready"])
    assert sorted(it.event for it in world.journal.callbacks(host="h1", since=began)) == 2 * ["flushed"] + 2 * [
        "revoked"
    ]
    h1.ask("fit")
    h1.holds(2)
    wait_for("h1 to be ready", lambda: h1.ask("state")["ready"])


@pytest.mark.slow
def test_case_69_status_names_an_application_whose_writes_fail_and_it_can_be_drained(world: World) -> None:
    world.cluster(2, lease=T)
    h1, h2 = world.two()
    [shard] = h1.held()
    for fails in (True, False, True):
        assert [h1.ask("write", shard=shard, fails=fails) for _ in range(3)] == 3 * ["failed" if fails else "written"]
        began = time.monotonic()
        wait_for("the status", lambda fails=fails: ("h1 cannot write" in world.run("status").stdout) == fails)
        assert time.monotonic() < began + T + BUSY
    world.admin("drain", "h1")
    h2.holds(2)


@pytest.mark.parametrize("sidecar", [False, slow(True)], ids=["child", "sidecar"])
def test_case_70_sigterm_to_application_and_holder_at_once_fails_no_call(world: World, sidecar: bool) -> None:
    world.cluster(4)
    holder, path = world.sidecar() if sidecar else (None, None)
    h1, h2 = world.two({"flush": 0.1}, socket=path, stop_drain=LONG)
    holder, held = holder or h1.holder(), h1.held()
    with calling(world.gateway()):
        began = time.monotonic()
        h1.signal(signal.SIGTERM)
        holder.signal(signal.SIGTERM)
        assert h1.exit_code() == 0
        wait_for("the holder's end", holder.has_ended)
        h2.holds(4)
    assert sorted(it.shard for it in h1.events("flushed", since=began)) == list(held)
    assert not h1.events("lost") and not world.executor("h1")
    assert not sidecar or holder.exit_code() == 0


def test_case_70_the_shards_of_an_application_that_exits_without_a_word_do_not_wait_for_the_lease(world: World) -> None:
    world.cluster(4)
    h1, h2 = world.two()
    holder = h1.holder()
    world.killed[h1.pid] = time.monotonic()
    h1.send("exit")
    h2.holds(4)
    wait_for("the holder's end", holder.has_ended)
    folders = [it for it in world.folder.iterdir() if it.is_dir()]
    assert len(folders) == (1 if PORTABLE else 2), "only those of h2's socket and identity are left"


@pytest.mark.parametrize("cuts", [3, slow(50)])
def test_case_71_short_cuts_of_the_socket_change_nothing(world: World, cuts: int) -> None:
    world.cluster(4)
    relay, path = world.relay_to(world.sidecar()[1])
    h1, h2 = world.two(socket=path, stall_timeout=None if cuts == 50 else LONG)
    other = min(h2.held())
    held, table, began = h1.held(), world.admin("shards", "--json"), time.monotonic()
    with calling(world.gateway()):
        for _ in range(cuts):
            relay.cut = True
            wait_for("the cut", lambda: not relay.peers)
            wait_for("h1 to notice it", lambda: h1.ask("enter", shard=other)["reason"] == "SHARDING_NOT_READY")
            assert h1.ask("enter", shard=min(held)) == {"epoch": held[min(held)]}
            relay.cut = False
            wait_for("the holder's answer", lambda: relay.peers and h1.ask("owner_of", key="a"))
    assert not world.journal.callbacks(since=began)
    assert (h1.held(), world.admin("shards", "--json")) == (held, table)


@pytest.mark.slow
def test_case_71_after_a_cut_longer_than_valid_ms_each_shard_is_lost_once_and_returns_under_a_new_epoch(
    world: World,
) -> None:
    world.cluster(4)
    relay, path = world.relay_to(world.sidecar()[1])
    h1, h2 = world.two(socket=path, stall_timeout=T)
    held, began = h1.held(), time.monotonic()
    relay.cut = True
    h2.holds(4)
    assert h1.ask("enter", shard=min(held))["reason"] == "SHARDING_NOT_READY"
    relay.cut = False
    assert all(epoch > held.get(shard, 0) for shard, epoch in h1.holds(2).items())
    assert sorted((it.shard, it.epoch) for it in h1.events("lost", since=began)) == list(held.items())
    assert not h1.events("revoked", since=began)


@pytest.mark.slow
def test_case_72_a_shard_taken_away_as_it_is_given_never_sticks(world: World) -> None:
    """A third of the rounds race. In the others h1 is frozen before it hears of the shard, or is loading it."""
    world.cluster(1, lease=T)
    h2 = world.start("h2")
    h2.holds(1)
    h1 = world.start("h1", {"load": LONG})
    key = world.key_of(0)
    for round_ in range(1, 201):
        began = time.monotonic()
        if round_ % 3 == 0:
            h1.freeze()
        world.move_all(h2, h1)
        wait_for("h1 to own it", lambda: (world.get(f"/v1/where/{key}").get("owner") or {}).get("name") == "h1")
        if round_ % 3 == 1:
            h1.logs("assigned", since=began)
        world.admin("undrain", "h2")
        world.admin("drain", "h1")
        taken = time.monotonic()
        if round_ % 10 == 0:
            h1.kill()
            h1 = world.start("h1", {"load": LONG})
        h1.thaw()
        assert h2.logs("assigned", since=began).at < taken + T + 1 + BUSY
        h2.holds(1)
    [row] = json.loads(world.admin("shards", "--json"))
    assert (row["owner"], h2.held(), h1.held()) == ("h2", {0: row["epoch"]}, {})
    ended = {it.epoch for it in world.journal.all("lost", "flushed")}
    running = [it for it in world.journal.all("assigned") if it.epoch not in ended and it.pid not in world.killed]
    assert [(it.host, it.epoch) for it in running] == [("h2", row["epoch"])]
    assert len(world.journal.all("lost", why="MOVED_WHILE_LOADING")) >= 60


def test_case_73_a_key_keeps_its_shard_whoever_is_there_and_shards_without_an_owner_are_reported(world: World) -> None:
    world.cluster(7)
    h1, h2 = world.two()
    hosts = {"h1": h1, "h2": h2}

    def served(tenant: str) -> tuple[int, int, str]:
        found = world.get(f"/v1/where/{tenant}")
        owner = hosts[found["owner"]["name"]]
        assert owner.ask("shard_of", key=tenant) == found["shard"]
        assert owner.ask("enter", key=tenant) == {"epoch": found["epoch"]}
        return found["shard"], found["epoch"], owner.name

    before = {tenant: served(tenant) for tenant in "bcdefghi"}
    del before["d"]
    before = {"a": served("a")} | before
    assert {tenant: served(tenant) for tenant in before} == before
    vectors = json.loads(Path(ROOT, "docs/ownership/hash-vectors.json").read_text())["vectors"]
    assert [h1.ask("shard_of", key=it["key"]) for it in vectors] == [int(it["hash"], 16) % 7 for it in vectors]

    world.admin("drain", "h1")
    h2.holds(7)
    assert all(served(tenant)[0] == shard for tenant, (shard, _, _) in before.items())
    h2.ask("leave")
    status = world.says("(shards 0-6)", "status")
    assert status.returncode == 1 and "is draining" in status.stdout
    assert 'leasehold_shards{state="unassigned"} 7' in call(world.manager_http, "GET /metrics").text


@pytest.mark.slow
def test_case_74_keys_of_a_shard_that_all_refuse_are_answered_by_nobody_else(world: World) -> None:
    world.cluster(24)
    h1, h2 = world.two({"probe": False})
    hosts = {"h1": h1, "h2": h2}
    for host in hosts.values():
        host.ask("script", refuse={5: "no such tenant"})
    (h1 if 5 in h1.held() else h2).ask("give_back", shard=5, why="no such tenant")
    world.says("is refused by every", "status")
    wait_for("the routing table", lambda: h1.ask("enter", shard=5)["reason"] == "SHARD_UNASSIGNED")
    owners = {world.key_of(shard): name for name, host in hosts.items() for shard in host.held()}
    wait_for("every owner", lambda: all(h1.ask("owner_of", key=key) == name for key, name in owners.items()))
    program = f"""from follow_owner import call; from concurrent.futures import ThreadPoolExecutor as Pool
for answer in Pool(64).map(lambda n: call('{h1.address}', f'/keys/key-{{n}}'), range(1000)): print(*answer)"""
    command = [sys.executable, "-B", "-c", program]
    answers = subprocess.check_output(command, cwd=ROOT / "examples", text=True, timeout=2 * PATIENCE)
    places = [world.get(f"/v1/where/key-{number}") for number in range(1000)]
    for place, answer in zip(places, answers.splitlines(), strict=True):
        owner = h1.ask("owner_of", key=place["key"])
        if place["shard"] == 5:
            assert answer.startswith("503") and "SHARD_UNASSIGNED" in answer and owner is None
        else:
            assert answer == f"200 {owner}" == f"200 {place['owner']['name']}"
    began = time.monotonic()
    assert h1.ask("enter", key=world.key_of(5), patience=0.3)["reason"] == "SHARD_UNASSIGNED"
    assert time.monotonic() >= began + 0.3


@pytest.mark.slow
def test_case_75_slow_loading_keeps_the_lease_and_is_broken_off_when_the_shard_moves(world: World) -> None:
    world.cluster(4, lease=T)
    h1 = world.start("h1", {"load": 3 * T}, stall_timeout=None)
    first_lease_end = h1.logs("assigned", 4).until
    wait_for("h1 to outlive its first lease", lambda: time.monotonic() > first_lease_end and h1.ask("state")["ready"])
    h2 = world.start("h2", {"load": 3 * T}, stall_timeout=None)
    shard = h2.logs("assigned").shard
    steps = [(it.host, it.event, it.why) for it in world.journal.callbacks(shard=shard)]
    assert steps == [("h1", "assigned", ""), ("h1", "lost", "MOVED_WHILE_LOADING"), ("h2", "assigned", "")]
    h1.logs("broken_off", shard=shard)
    assert h2.ask("enter", shard=shard)["reason"] == "HANDOFF_IN_PROGRESS"
    wait_for("the status to count it as loading", lambda: world.executor("h2")["loading"] == 1)
    waiting = h2.send("enter", key=world.key_of(shard), patience=LONG)
    assert h2.reply(waiting) == {"epoch": h2.held()[shard]}
    assert h2.logs("reply", id=waiting).at < h2.logs("loaded", shard=shard).at + BUSY
    assert (len(h1.events("assigned")), len(h1.events("loaded")), len(h1.events("lost"))) == (4, 3, 1)
    assert "lapses_total 0" in h1.ask("metrics")
