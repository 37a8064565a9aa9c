"""The faults of `make demo NAME=outage`, and what each may cost. The first line of a docstring is printed."""

import math
import signal
import time

from chaos.outage.alarm import poison_alarm
from chaos.outage.cluster import HOSTS, LOAD_S, PLAIN_LEASE_S, WITNESS_LEASE_S
from chaos.outage.dns import slow_dns
from chaos.outage.gateway import restarted_gateway
from chaos.outage.read_only import demoted_primary
from chaos.outage.stall import stalled_application
from chaos.outage.timelines import former_primary_returns, lost_registration
from chaos.outage.trial import CALLERS, RECOVERY_S, Trial
from chaos.outage.zone import ROWS as ZONE_ROWS
from testbed.checks import Failed
from testbed.clusters.standbys import MANAGERS
from testbed.commands import output
from testbed.network import CONTROL
from testbed.rows import Finding
from testbed.stores.postgres_pair import PRIMARY, REPLICA
from testbed.waiting import wait_for

RESTART_S = 1
# A hand-over: the half second in which takers may answer, two commits and a load.
HAND_OVER_S = 2


def ride_through(trial: Trial, leader: str, seconds: float) -> None:
    """Lets an outage of the store last so long, and restarts the former leader in the middle."""
    end = time.monotonic() + seconds
    trial.wait(seconds / 2)
    trial.say(f"restarting {leader}")
    trial.cluster.stop(leader)
    trial.cluster.manager(leader)
    trial.wait(end - time.monotonic())


def database_away(trial: Trial) -> None:
    """The database is away for 120 s, and one manager is restarted meanwhile."""
    trial.start_hosts()
    cluster, leader = trial.cluster, trial.cluster.await_leader()
    for server in cluster.store.client_ports:
        cluster.network.cut(server)
    ride_through(trial, leader, 120)
    trial.expect_status("riding through", at=leader)
    for server in cluster.store.client_ports:
        cluster.network.heal(server)
    trial.await_grants()
    # A leader on a new timeline doubts the store for two leases more.
    trial.wait(3 * WITNESS_LEASE_S)
    trial.expect_no_harm()


def spoil_shard(trial: Trial, mark: str) -> int:
    """Marks one shard as bad for every host, and moves it so that it must be loaded."""
    shard = min(trial.ownership.served(HOSTS[0]))
    trial.shards.remove(shard)
    (trial.cluster.folder / f"{mark}-{shard}").touch()
    trial.cluster.admin("move", shard, "--to", HOSTS[1])
    return shard


def poison_shard(trial: Trial) -> None:
    """Loading one shard ends the process. A supervisor restarts it after 1 s."""
    hosts, cluster = trial.start_hosts(), trial.cluster
    leader, shard = cluster.await_leader(), spoil_shard(trial, "poison")
    due: dict[str, float] = {}

    def supervise() -> None:
        for host in hosts:
            if not cluster.runs(host) and due.setdefault(host, time.monotonic() + RESTART_S) <= time.monotonic():
                del due[host]
                cluster.start_host(host)

    def contained() -> bool:
        supervise()
        return trial.all_served() and "\nleasehold_shards_parked 1" in cluster.page(leader, "/metrics")

    trial.expect_within("it is parked and all others are served after", trial.wait(150, contained), 120)
    trial.say(f"{len(trial.journal.all('crashing'))} crashes; {len(trial.ownership.served())} shards served")
    trial.began = time.monotonic()
    trial.wait(30, supervise)
    trial.expect_none("crashes and losses in the next 30 s", trial.journal.all("crashing", "lost", since=trial.began))
    trial.expect_no_failed_call(trial.shards)
    trial.expect("status fails", trial.expect_status(f"shard {shard}", "parked") != 0)
    with trial.callers.connect() as connection:
        call = trial.callers.call(connection, shard)
    trial.expect_within("its caller is refused after", call.ended - call.began if call.error else math.inf, 2)


def refused_shard(trial: Trial) -> None:
    """Every host refuses one shard. Then come a join, a move, a drain and a rollout.

    Each may take a lease, because the leader may need half of one to blame the shard.
    """
    hosts, cluster, newcomer = trial.start_hosts(), trial.cluster, HOSTS[4]
    spoil_shard(trial, "refuse")
    wait_for("two hosts to refuse", lambda: len({it.host for it in trial.journal.all("refusing")}) > 1)

    def join(host: str) -> float:
        share = len(trial.shards) // (len(hosts) + 1) - 1
        cluster.start_host(host)
        return trial.wait(PLAIN_LEASE_S, lambda: cluster.has_settled(host) and len(trial.ownership.served(host)) >= share)

    trial.expect_within("a newcomer settles with its share after", join(newcomer), PLAIN_LEASE_S)
    shard = min(trial.ownership.served(hosts[2]))
    cluster.admin("move", shard, "--to", hosts[1])
    moved = trial.wait(PLAIN_LEASE_S, lambda: shard in trial.ownership.served(hosts[1]))
    trial.expect_within("a move ends after", moved, PLAIN_LEASE_S)
    began = time.monotonic()
    failed = cluster.run("drain", hosts[0], f"--wait={PLAIN_LEASE_S}s").returncode or trial.ownership.served(hosts[0])
    trial.expect_within("a drain ends after", math.inf if failed else time.monotonic() - began, PLAIN_LEASE_S)
    for host in hosts:
        cluster.stop(host)
        trial.expect_within(f"in a rollout, {host} settles after", took := join(host), PLAIN_LEASE_S)
        if took == math.inf:
            break
    trial.expect_no_failed_call(trial.shards)


def deaf_leader(trial: Trial) -> None:
    """Hosts reach the standbys but not the leader, for longer than a plain lease."""
    hosts, cluster = trial.start_hosts(), trial.cluster
    leader = cluster.await_leader()
    cluster.network.separate(leader, hosts)
    trial.wait(PLAIN_LEASE_S + 15)
    trial.expect("another manager leads", cluster.leader(besides=leader) is not None)
    cluster.network.heal(leader, met=any)
    trial.await_grants()
    trial.expect_no_harm()


def unreachable_version(trial: Trial) -> None:
    """A new version listens on 127.0.0.1, in a rollout that waits 30 s for settled() and then gives up."""
    hosts, cluster, newcomer = trial.start_hosts(), trial.cluster, HOSTS[4]
    cluster.start_host(newcomer, "--listen=127.0.0.1")
    settled = trial.wait(30, lambda: cluster.has_settled(newcomer)) < math.inf
    if settled:
        cluster.stop(hosts[0])
    trial.expect("the rollout halts", not settled)
    trial.expect_none("shards given to the new version", trial.journal.all("assigned", host=newcomer))
    trial.expect_status(newcomer, "unreachable")
    trial.expect_no_failed_call(trial.shards)


def stop_beside_dead_host(trial: Trial, hosts: tuple[str, ...]) -> None:
    (dead, stopped, *_), cluster = hosts, trial.cluster
    leader, lost = cluster.await_leader(), trial.ownership.served(dead)
    cluster.kill(dead)
    killed = time.monotonic()
    time.sleep(3)
    cluster.processes[stopped].signal(signal.SIGTERM)
    counts = [len(lost)]

    def replaced() -> bool:
        listed = [it["owned"] + it["releasing"] for it in cluster.status(leader)["executors"] if it["name"] == dead]
        counts.extend(listed)
        return not listed and not cluster.runs(stopped) and trial.all_served()

    trial.wait(RECOVERY_S, replaced)
    gained, others = max(counts) - len(lost), trial.shards - lost
    trial.note(Finding("shards given to the dead host", str(gained), "0", gained == 0))
    gap = trial.ownership.longest_gap(others, killed, time.monotonic())
    trial.expect_within("the other shards are out for", gap, HAND_OVER_S)
    trial.expect_no_failed_call(others)


def kill_then_stop(trial: Trial) -> None:
    """A host is killed with its holder. Another is stopped 3 s later, and gives up all its shards at once."""
    stop_beside_dead_host(trial, trial.start_hosts("--stop-drain=0"))


def kill_then_drain(trial: Trial) -> None:
    """A host is killed with its holder. Another is stopped 3 s later, and drains."""
    stop_beside_dead_host(trial, trial.start_hosts())


def late_hosts(trial: Trial) -> None:
    """Three of four hosts start 15 s late. Each loads one shard at a time, so 40 s would do; a quarter more may."""
    first, *late = HOSTS[:4]
    trial.cluster.start_host(first, "--serial")
    trial.callers.follow(set(sorted(trial.shards)[:: len(trial.shards) // CALLERS]))
    trial.wait(15)
    for host in late:
        trial.cluster.start_host(host, "--serial")
    [started] = wait_for(f"{first} to start", lambda: trial.journal.all("started", host=first))
    trial.expect_recovery(trial.shards, started.at, 50)


def vanish(trial: Trial, machines: tuple[str, ...], bound: float) -> None:
    lost = trial.ownership.served(*machines)
    trial.expect_recovery(lost, trial.cluster.vanish(*machines), bound)
    trial.expect_no_failed_call(trial.shards - lost)
    trial.expect_none("other shards lost", trial.journal.all("lost", since=trial.began))


def vanished_host(trial: Trial) -> None:
    """A host's machine vanishes."""
    vanish(trial, trial.start_hosts()[:1], 8 + LOAD_S)


def vanished_leader(trial: Trial) -> None:
    """A host's machine vanishes, and the leader with it."""
    vanish(trial, (trial.start_hosts()[0], trial.cluster.await_leader()), 20 + LOAD_S)


def asynchronous_failover(trial: Trial) -> None:
    """The primary, the leader and a host are cut off, shards move on that side, and Patroni promotes the replica.

    A second host reaches both sides. The two exchange a shard each, and the new primary knows of neither move.
    """
    (cut_off, between, *others), cluster = trial.start_hosts(), trial.cluster
    leader, untouched = cluster.await_leader(), trial.ownership.served(*others)
    moves = {min(trial.ownership.served(between)): cut_off, min(trial.ownership.served(cut_off)): between}
    old_side = (PRIMARY, leader, cut_off)
    trial.callers.follow(set(moves))
    for host in old_side:
        cluster.network.separate(host, set(cluster.network.hosts) - {*old_side, between, CONTROL})
    for shard, target in moves.items():
        output(cluster.run("move", shard, "--to", target, at=leader))
    for what, happened in [
        ("the moves on the old side", lambda: all(it in trial.ownership.served(to) for it, to in moves.items())),
        ("the promotion", lambda: cluster.store.is_primary(REPLICA)),
        ("a leader on the new side", lambda: cluster.leader(besides=leader)),
        ("all shards on the new side", lambda: trial.shards <= trial.ownership.served(between, *others)),
    ]:
        if trial.wait(RECOVERY_S, happened) == math.inf:
            raise Failed(f"waited in vain for {what}")
        trial.say(f"saw {what} after {time.monotonic() - trial.began:.0f} s")
    for host in old_side:
        cluster.network.heal(host, met=any)
    returned = trial.wait(RECOVERY_S, lambda: trial.ownership.served(cut_off) and trial.all_served())
    trial.expect(f"{cut_off} serves again after the split", returned < math.inf)
    trial.expect_no_failed_call(untouched)


def short(trial: Trial) -> None:
    """The store refuses connections for three leases while a manager is restarted. Then a machine vanishes.

    This is for CI, whose machine may be busy. So the recovery only has to be quicker than any plain lease allows.
    """
    hosts, leader = trial.start_hosts(), trial.cluster.await_leader()
    with trial.store_blocked("REJECT", "--reject-with", "tcp-reset"):
        ride_through(trial, leader, 3 * WITNESS_LEASE_S)
        trial.expect("hosts ride through", trial.cluster.rides_through())
    trial.await_grants()
    trial.expect_no_harm()
    vanish(trial, hosts[:1], PLAIN_LEASE_S / 2)


def failing_store(trial: Trial) -> None:
    """The store refuses connections, hangs, and answers with errors, each for 20 leases, with grants between."""
    trial.start_hosts()

    def outlast(fault: str) -> None:
        trial.wait(20 * WITNESS_LEASE_S)
        trial.expect(f"hosts ride through while the store {fault}", trial.cluster.rides_through())

    with trial.store_blocked("REJECT", "--reject-with", "tcp-reset"):
        outlast("refuses")
    trial.await_grants()
    with trial.store_blocked("DROP"):
        outlast("hangs")
    trial.await_grants()
    trial.cluster.store.deny_access()
    outlast("answers with errors")
    trial.cluster.store.allow_access()
    trial.await_grants()
    trial.expect_no_harm()


def slow_witness(trial: Trial) -> None:
    """The store is down, and one witness answers after 10 s. Each has that role in turn, twice."""
    trial.start_hosts()
    with trial.store_blocked("DROP"):
        for manager in 2 * MANAGERS:
            trial.cluster.signal(manager, signal.SIGSTOP)
            trial.wait(10)
            trial.cluster.signal(manager, signal.SIGCONT)
            trial.wait(WITNESS_LEASE_S / 3)
        trial.expect("hosts ride through", trial.cluster.rides_through())
    trial.await_grants()
    trial.expect_no_harm()


def cut_off_owner(trial: Trial) -> None:
    """An owner reaches no manager, but callers reach it, and one has a stream open."""
    owner = trial.start_hosts()[0]
    lost = trial.ownership.served(owner)
    with trial.callers.connect() as connection:
        stream = trial.callers.open_stream(connection, min(lost))
        trial.cluster.network.separate(owner, MANAGERS)
        cut, sent = time.monotonic(), 0.0
        while sent < cut + RECOVERY_S and (line := stream.readline()):
            if line.startswith(b"data:"):
                sent = float(line.removeprefix(b"data:"))
    trial.expect_within("its stream ends after", sent - cut, WITNESS_LEASE_S)
    trial.expect_recovery(lost, cut, 8 + LOAD_S)
    admitted = trial.journal.all("admits", host=owner)[-1].at
    trial.expect_within("it stops admitting after", admitted - cut, WITNESS_LEASE_S)
    successor = min((it.at for it in trial.journal.all("assigned", since=cut)), default=math.inf)
    trial.expect("both end after the cut, and before a successor starts", cut < sent and max(sent, admitted) < successor)


def vanished_majority(trial: Trial) -> None:
    """Six of ten hosts vanish."""
    vanish(trial, trial.start_hosts(count=10)[:6], WITNESS_LEASE_S + 2)


# The longest rows come first, so that parallel runs end together.
GROUPS = {
    "outages": (
        former_primary_returns,
        lost_registration,
        database_away,
        asynchronous_failover,
        demoted_primary,
        poison_shard,
        poison_alarm,
        refused_shard,
        deaf_leader,
        stalled_application,
        late_hosts,
        slow_dns,
        restarted_gateway,
        unreachable_version,
        vanished_leader,
        kill_then_stop,
        kill_then_drain,
        vanished_host,
    ),
    "witnesses": (failing_store, slow_witness, cut_off_owner, vanished_majority),
    "zones": ZONE_ROWS,
    "short": (short,),
}
