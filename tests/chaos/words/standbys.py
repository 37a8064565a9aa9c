"""Break the leaders and the store of a highly available cluster under load; every count must come out exact.

Three managers, five executors that share one directory of oplogs, and two gateways run as processes. On etcd they use
loopback, and leaders, etcd members and executors are killed or restarted. On PostgreSQL each has a network namespace, which
needs root: the leader is killed, frozen and cut off, and the database is restarted and failed over. Exit code 0: all counts
were exact, no caller saw an error, no fault of a manager or the store moved a shard, no executor was reaped, and no shard was
without service for longer than the protocol allows. Every process is ended; the folder is removed, or kept when something failed.
"""

import functools
import signal
import sys
import time

from testbed.checks import Failed, say
from testbed.clusters.standbys import GATEWAYS, MANAGERS, RESTARTED, STORES, HaCluster, NetworkCluster
from testbed.script import perform
from testbed.stores.etcd import MEMBERS
from testbed.stores.postgres_pair import PRIMARY, PostgresPair
from testbed.waiting import wait_for
from testbed.workloads.story import BUSY, SECOND, Story, counting_arguments

EXECUTORS = tuple(f"executor-{number}" for number in range(1, 6))
UNNOTICED = SECOND + BUSY  # a caller that needed the dead leader would wait for its ttl, 2 s of which are left at least


class HaDemo(Story):
    """Managers, etcd members and executors die in turn."""

    def start(self):
        store = self.cluster.store
        say(f"starting {store.description}, three managers, five executors and two gateways in {self.cluster.folder}")
        store.start_all()
        for name in MANAGERS:
            self.cluster.manager(name)
        wait_for("a leader", self.cluster.leader)
        for name in EXECUTORS:
            self.cluster.executor(name)
        for name in GATEWAYS:
            self.cluster.gateway(name)

    def tell(self):
        self.during("quiet", lambda: time.sleep(3), 5, 0, None)
        self.during("kill -9 the leading manager", self.end_leader(signal.SIGKILL), 5, 0, UNNOTICED)
        self.during("kill -9 its successor", self.end_leader(signal.SIGKILL), 5, 0, UNNOTICED)
        self.during("SIGTERM the last manager, start all", self.restart_managers, 5, 0, UNNOTICED)
        self.during("SIGTERM the leading manager", self.resign, 5, 0, UNNOTICED)
        self.during("kill -9 etcd's leader, start it", self.kill_etcd_leader, 5, 0, UNNOTICED)
        self.during("restart etcd's members in turn", self.roll_etcd, 5, 0, UNNOTICED)
        shares = 2 * -(-self.cluster.shards // len(EXECUTORS))
        self.during("restart the executors in turn", self.roll_executors, 5, shares * len(EXECUTORS), RESTARTED)
        if reaped := self.cluster.reaped + self.cluster.note_reaped():
            raise Failed(f"{reaped} executors were reaped, and none was away for a lease")

    def end_leader(self, number):
        def end():
            leader = wait_for("a leader", self.cluster.leader)
            self.cluster.reaped += self.cluster.note_reaped()
            self.cluster.signal(leader, number)
            if any(map(self.cluster.runs, MANAGERS)):
                wait_for("its successor", self.cluster.leader, pause=0.01)

        return end

    def restart_managers(self):
        self.end_leader(signal.SIGTERM)()
        for name in MANAGERS:
            self.cluster.manager(name)
        wait_for("a leader", self.cluster.leader)

    def resign(self):
        leader = wait_for("a leader", self.cluster.leader)
        self.cluster.reaped += self.cluster.note_reaped()
        self.cluster.stop(leader)
        wait_for("its successor", self.cluster.leader, pause=0.01)
        self.cluster.manager(leader)

    def kill_etcd_leader(self):
        member = wait_for("etcd's leader", self.cluster.store.leader)
        self.cluster.signal(member, signal.SIGKILL)
        wait_for("etcd's next leader", self.cluster.store.leader, pause=0.01)
        self.cluster.store.start(member)
        wait_for(f"{member} to be healthy", functools.partial(self.cluster.store.is_healthy, member))

    def roll_etcd(self):
        for member in MEMBERS:
            self.cluster.signal(member, signal.SIGTERM)
            self.cluster.store.start(member)
            wait_for(f"{member} to be healthy", functools.partial(self.cluster.store.is_healthy, member))

    def roll_executors(self, names=EXECUTORS):
        for name in names:
            self.cluster.stop(name)
            self.cluster.executor(name)
            wait_for(f"{name} to have its share", lambda: self.cluster.settled(len(EXECUTORS)), pause=0.2)


class PostgresDemo(HaDemo):
    """The leader fails in three ways, and then the database in two. No executor may notice."""

    def tell(self):
        closed = self.closed_shards()
        for name, fault in (
            ("kill -9 the leader, start it", self.kill_leader),
            ("freeze the leader, wake it", self.freeze_leader),
            ("cut the leader off, reconnect it", self.cut_leader_off),
            ("restart the database", self.restart_database),
            ("kill -9 the primary, promote the replica", self.fail_over),
        ):
            self.during(name, fault, len(EXECUTORS), 0, UNNOTICED)
            self.check_leases(closed)
        say("every executor kept its lease and all its shards")

    def closed_shards(self):
        """How many shards each executor has closed, by reason."""
        return {name: self.cluster.counter(name, "executor_shards_closed", "reason") for name in EXECUTORS}

    def check_leases(self, closed):
        """Fails if a lease was lost, or if an executor has closed more shards than `closed`."""
        for name, now in self.closed_shards().items():
            if self.cluster.counter(name, "executor_lease_lapses", ""):
                raise Failed(f"the lease of {name} lapsed")
            if now != closed[name]:
                raise Failed(f"{name} closed shards: {dict(now - closed[name])}")
        if reaped := self.cluster.reaped + self.cluster.note_reaped():
            raise Failed(f"{reaped} executors were reaped, and none was away")

    def await_successor(self, former=None):
        """Waits until a manager other than `former` leads and has renewed every lease; its name."""
        successor = wait_for("a successor", lambda: self.cluster.leader(besides=former), pause=0.02)
        say(f"{successor} leads")
        granted = lambda name: self.cluster.counter(name, "executor_renewals", "outcome")["granted"]
        before = {name: granted(name) for name in EXECUTORS}
        wait_for("every lease to be renewed", lambda: all(granted(name) > before[name] for name in EXECUTORS), pause=0.2)
        return successor

    def kill_leader(self):
        leader = wait_for("a leader", self.cluster.leader)
        self.cluster.reaped += self.cluster.note_reaped()
        self.cluster.signal(leader, signal.SIGKILL)
        successor = self.await_successor(leader)
        self.cluster.manager(leader)
        self.cluster.await_standby(leader, successor)

    def freeze_leader(self):
        leader = wait_for("a leader", self.cluster.leader)
        self.cluster.processes[leader].freeze()
        if self.cluster.host(leader) not in self.cluster.store.lock_holders(PRIMARY):
            raise Failed(f"{leader} was frozen without a session that holds the lock")
        successor = self.await_successor(leader)
        self.cluster.signal(leader, signal.SIGCONT)
        self.cluster.await_standby(leader, successor)

    def cut_leader_off(self):
        leader = wait_for("a leader", self.cluster.leader)
        self.cluster.network.cut(leader)
        successor = self.await_successor(leader)
        self.cluster.network.heal(leader)
        if self.cluster.missed:
            raise Failed(self.cluster.missed[0])
        self.cluster.await_standby(leader, successor)

    def restart_database(self):
        self.after_database(self.cluster.store.restart)

    def fail_over(self):
        def replace_primary():
            self.cluster.store.kill(PRIMARY)
            self.cluster.store.promote()

        self.after_database(replace_primary)

    def after_database(self, fault):
        """Runs a fault that ends every session. The managers must live through it and elect a leader again."""
        elections = self.cluster.elections()
        fault()
        wait_for("a new election", lambda: self.cluster.elections() > elections)
        leader = self.await_successor()
        for name in MANAGERS:
            if name != leader:
                self.cluster.await_standby(name, leader)


def main():
    parser = counting_arguments(__doc__)
    parser.add_argument("--store", choices=STORES, default="etcd", help="where the managers keep their state")
    if STORES[parser.parse_args().store] is not PostgresPair:
        return perform(HaDemo, HaCluster, parser.parse_args())
    parser.set_defaults(invocations=10_000)  # about as many as are counted while the faults last
    cluster = functools.partial(NetworkCluster, store=PostgresPair, executors=EXECUTORS)
    return perform(PostgresDemo, cluster, parser.parse_args())


if __name__ == "__main__":
    sys.exit(main())
