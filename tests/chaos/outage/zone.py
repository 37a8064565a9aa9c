"""The rows of `make demo NAME=outage` in which a zone vanishes: the leader, two executors and the PostgreSQL primary."""

import argparse
import math
import sys
import time
from collections.abc import Callable

from chaos.outage.cluster import HERE, OutageCluster
from chaos.outage.trial import RECOVERY_S, Trial
from testbed.stores.patroni import API_PORT, PORT, Patroni
from testbed.stores.postgres import DATABASE
from testbed.stores.postgres_pair import PRIMARY, REPLICA, ROLE, SERVERS
from testbed.waiting import PATIENCE, wait_for

# Patroni's smallest ttl. It must be at least loop_wait + 2 * retry_timeout.
QUICK = {"ttl": 20, "loop_wait": 5, "retry_timeout": 5}
# After the promotion, a commit to the vanished server and a caller's deadline may each last 10 s more.
RECONNECT_S = 20


class QuickPatroni(Patroni):
    synchronous = False

    def configuration(self, server: str) -> dict[str, object]:
        configuration = super().configuration(server)
        configuration["bootstrap"]["dcs"] = {**QUICK, "synchronous_mode": self.synchronous}
        return configuration


class SynchronousPatroni(QuickPatroni):
    synchronous = True

    def wait_until_healthy(self) -> None:
        """Waits until Patroni has recorded the replica as synchronous. Before that, it would promote none."""
        wait_for("a synchronous replica", lambda: self.passes(REPLICA, API_PORT, "/synchronous"), pause=0.5, patience=2 * PATIENCE)


class TunedCluster(OutageCluster):
    """It has the settings of "A lost zone" in docs/operate/outages.md for an asynchronous replica."""

    patroni = QuickPatroni
    changed = ("lease.profile=lan", f"leadership.demotion_time={QUICK['ttl']}s")

    def __init__(self, options: argparse.Namespace, folder: str, _store: type | None = None) -> None:
        super().__init__(options, folder, self.patroni)

    def serve(self, name: str, binary: str, command: str, *settings: str) -> str:
        # The last value of a key counts.
        return super().serve(name, binary, command, *settings, *(self.changed if binary == "shard-manager" else ()))


class SynchronousCluster(TunedCluster):
    """It has those for a synchronous replica."""

    patroni = SynchronousPatroni
    changed = ("lease.profile=lan", "leadership.demotion_time=")


def lose_zone(trial: Trial, failover_s: float, bound_s: float) -> None:
    """The objects are in the same database. Patroni's etcd is in another zone."""
    cluster, store = trial.cluster, trial.cluster.store
    servers = ",".join(f"{cluster.host(server)}:{PORT}" for server in SERVERS)
    cluster.host_program = (sys.executable, HERE / "counters.py")
    executors = trial.start_hosts(f"--store=postgres://{ROLE}@{servers}/{DATABASE}")[:2]
    leader, lost = cluster.await_leader(), trial.ownership.served(*executors)
    others = trial.shards - lost
    # A replica that lacked the last moves would cost the other zones shards too; see the row asynchronous-failover.
    position = store.sql(PRIMARY, "SELECT pg_current_wal_lsn()")
    wait_for("the replica", lambda: store.sql(REPLICA, f"SELECT pg_last_wal_replay_lsn() >= '{position}'") == "t")
    vanished = cluster.vanish(PRIMARY, leader, *executors)

    def after(happened: Callable[[], object]) -> float:
        return time.monotonic() - vanished if trial.wait(RECOVERY_S, happened) < math.inf else math.inf

    trial.expect_within("the replica is promoted after", after(lambda: store.is_primary(REPLICA)), failover_s)
    trial.say(f"another manager leads after {after(cluster.leader):.1f} s")
    trial.expect_recovery(lost, vanished, bound_s)
    resumed = trial.callers.answered(others, vanished) or math.inf
    trial.expect_within("the other shards commit again after", resumed - vanished, failover_s + RECONNECT_S)
    trial.expect_none("other shards lost", trial.journal.all("lost", since=trial.began))


def lost_zone(trial: Trial) -> None:
    """The leader, two of four executors and the primary vanish together, with Patroni's and our defaults."""
    lose_zone(trial, 45, 150)


def lost_zone_tuned(trial: Trial) -> None:
    """The same, with Patroni's smallest ttl and the lease profile lan."""
    lose_zone(trial, 30, 75)


def lost_zone_synchronous(trial: Trial) -> None:
    """The same, with a synchronous replica and so without a demotion time."""
    lose_zone(trial, 30, 45)


CLUSTERS = {"lost-zone-tuned": TunedCluster, "lost-zone-synchronous": SynchronousCluster}
ROWS = (lost_zone, lost_zone_tuned, lost_zone_synchronous)
