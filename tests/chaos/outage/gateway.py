"""The row of `make demo NAME=outage` in which a gateway starts without a leader."""

import math

from chaos.outage.callers import Callers
from chaos.outage.cluster import GATEWAY, WITNESS_LEASE_S
from chaos.outage.trial import Trial
from testbed.clusters.standbys import MANAGERS
from testbed.waiting import PATIENCE

READY_S = 5


def restart_gateway(trial: Trial) -> None:
    """As behind a load balancer, it gets no calls from its stop until it is ready."""
    cluster, before = trial.cluster, trial.callers
    before.stop()
    cluster.stop(GATEWAY)
    cluster.start_gateway()
    ready = trial.wait(2 * READY_S, lambda: cluster.passes(GATEWAY, "/readyz"))
    trial.expect_within("the gateway is ready after", ready, READY_S)
    trial.callers = Callers(cluster.http[GATEWAY], cluster.shards)
    trial.callers.calls = before.calls
    trial.callers.follow(set(before.threads))


def restarted_gateway(trial: Trial) -> None:
    """The store is away. Each manager is restarted in turn, and then the gateway."""
    hosts, cluster = trial.start_hosts(), trial.cluster
    with trial.store_blocked("DROP"):
        trial.wait(PATIENCE, lambda: cluster.rides_through() and not cluster.leader())
        for manager in MANAGERS:
            cluster.stop(manager)
            cluster.manager(manager)
            trial.wait(WITNESS_LEASE_S / 2)
        restart_gateway(trial)
        trial.expect_none("failures in a call to each shard without a leader", trial.callers.sweep(trial.shards))
        trial.expect("no manager leads yet", not cluster.leader())
    trial.await_grants()
    trial.expect_no_harm()
    shard = min(trial.ownership.served(hosts[0]))
    cluster.admin("move", shard, "--to", hosts[1])
    where = f"/v1/where/{trial.callers.keys[shard]}"
    followed = trial.wait(PATIENCE, lambda: f'"name":"{hosts[1]}"' in cluster.page(GATEWAY, where))
    trial.expect("the gateway follows the next leader", followed < math.inf)
