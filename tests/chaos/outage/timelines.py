"""The rows of `make demo NAME=outage` in which PostgreSQL changes its timeline by hand. Patroni would rewind a former primary."""

import math
import time

from chaos.outage.cluster import DEMOTION_S, HOSTS, WITNESS_LEASE_S
from chaos.outage.trial import RECOVERY_S, Trial
from testbed.checks import Failed
from testbed.clusters.standbys import MANAGERS, NetworkCluster
from testbed.stores.postgres_pair import PRIMARY, REPLICA, PostgresPair
from testbed.waiting import wait_for


class AsynchronousPair(PostgresPair):
    def __init__(self, cluster: NetworkCluster) -> None:
        super().__init__(cluster)
        self.synchronous = False


def await_calm(trial: Trial) -> None:
    """Waits until the leader moves shards again, and all are served."""

    def calm() -> bool:
        leader = trial.cluster.leader()
        return leader and trial.cluster.status(leader)["summary"]["level"] == "served" and trial.all_served()

    def reconciled() -> bool:
        return calm() and "lost commits" not in trial.cluster.run("status").stdout

    if trial.wait(RECOVERY_S, reconciled) == math.inf:
        raise Failed(f"waited in vain for all shards to be served:\n{trial.cluster.run('status').stdout}")


def last_epoch(trial: Trial, shard: int) -> int:
    return trial.journal.all("assigned", shard=shard)[-1].epoch


def former_primary_returns(trial: Trial) -> None:
    """After a failover and a restart of every manager, the promoted server stops and the former primary is started."""
    (first, second, *_), cluster = trial.start_hosts(), trial.cluster
    cluster.store.kill(PRIMARY)
    cluster.store.promote()
    stored = "SELECT value::json->>'number' FROM leasehold.records WHERE key = 'timeline/current'"
    wait_for("a leader on the promoted server", lambda: cluster.store.sql(REPLICA, stored) == "2", 1, RECOVERY_S)
    await_calm(trial)
    moved = min(trial.ownership.served(first))
    cluster.admin("rebalance", "pause")  # No other shard may move in return.
    cluster.admin("move", moved, "--to", second)
    wait_for("the move", lambda: moved in trial.ownership.served(second))
    for manager in MANAGERS:
        trial.say(f"restarting {manager}")
        cluster.stop(manager)
        cluster.manager(manager)
        await_calm(trial)
    trial.began, epoch = time.monotonic(), last_epoch(trial, moved)
    cluster.store.kill(REPLICA)
    cluster.store.start(PRIMARY)
    cluster.await_leader()
    trial.wait(5 * WITNESS_LEASE_S)
    trial.expect("status fails", trial.expect_status("gone back", "accept-timeline 1") != 0)
    trial.expect_no_harm()
    cluster.admin("accept-timeline", 1)
    trial.wait(RECOVERY_S, lambda: last_epoch(trial, moved) != epoch)
    await_calm(trial)
    trial.expect("the moved shard's epoch has risen again", last_epoch(trial, moved) > epoch > 2**32)
    trial.expect_no_failed_call(trial.shards - {moved})


def lost_registration(trial: Trial) -> None:
    """A failover loses a host's registration. That host reaches two witnesses, but not the new leader."""
    hosts, cluster, lost = trial.start_hosts(), trial.cluster, HOSTS[4]
    network, successor = cluster.network, next(it for it in MANAGERS if it != cluster.await_leader())
    others = [it for it in MANAGERS if it != successor]
    cluster.store.wait_until_caught_up()
    network.separate(REPLICA, [PRIMARY, *others])
    network.separate(lost, [successor])
    cluster.start_host(lost)
    share = cluster.shards // (len(hosts) + 1)
    wait_for(f"{lost} to get its share", lambda: cluster.has_settled(lost) and len(trial.ownership.served(lost)) >= share)
    await_calm(trial)
    untouched = trial.ownership.served(*hosts)
    cluster.store.kill(PRIMARY)
    cluster.store.promote()
    wait_for(f"{successor} to lead", lambda: cluster.passes(successor, "/leaderz"), pause=0.25, patience=RECOVERY_S)
    elected = time.monotonic()
    network.heal(REPLICA, met=any)
    trial.expect("the store has lost the host", lost not in (it["name"] for it in cluster.status(successor)["executors"]))
    trial.expect(f"{lost} rides through at first", bool(trial.ownership.served(lost)))
    moved = trial.wait(RECOVERY_S, lambda: trial.shards <= trial.ownership.served(*hosts))
    trial.expect("the other hosts serve its shards", moved < math.inf)
    admitted = trial.journal.all("admits", host=lost)[-1].at
    trial.expect_within("it stops admitting after", admitted - elected, DEMOTION_S + 2 * WITNESS_LEASE_S)
    network.heal(lost, met=any)
    trial.expect_no_failed_call(untouched)


ROWS = (former_primary_returns, lost_registration)
