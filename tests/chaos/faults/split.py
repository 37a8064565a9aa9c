"""Cut a PostgreSQL primary, the leader and one executor off together, and promote the replica on the other side.

The cluster is that of the fault matrix, under its load, and every executor is asked all the time what it admits.
Exit code 0: no shard was admitted twice, the other side served every shard while the split lasted, the cluster was
whole again after it, and every call counted once. Needs root, ip, iptables, PostgreSQL 15 and cc.
"""

import sys
import time

from chaos.faults.matrix import Matrix, Result
from chaos.faults.world import EXECUTORS, World
from testbed.checks import Failed, say
from testbed.clusters.agents import LEASE
from testbed.commands import run
from testbed.script import arguments, perform
from testbed.stores.postgres_pair import PRIMARY, PostgresPair
from testbed.waiting import wait_for

CUT_OFF, *OTHERS = EXECUTORS


class SplitWorld(World):
    """The matrix's cluster on PostgreSQL, with short leases."""

    # Longer than a promotion and a lease together, so that a successor which did not wait for it would be too early.
    ttl = 2 * LEASE

    def __init__(self, options, folder):
        super().__init__(options, folder, PostgresPair, "fast")
        self.store.synchronous = not options.asynchronous


class Split(Matrix):
    """One split and its end, judged as a cell of the matrix is."""

    def start(self):
        self.begin()

    def run(self, executors):
        try:
            self.load.start(repeat=1_000_000)
            self.tell()
            self.finish_load(self.expected)
            self.probes.stop()
            self.check_oplogs()
            self.check_admissions()
        finally:
            self.end()
        say(f"no shard was admitted twice in {sum(self.watch.asked.values())} answers of the executors")

    def tell(self):
        world, leader = self.world, wait_for("a leader", self.world.leader)
        side = (PRIMARY, leader, CUT_OFF)
        self.await_answers()
        shards = wait_for(f"{CUT_OFF} to admit shards", lambda: self.watch.admitted(CUT_OFF))
        say(f"cutting off {', '.join(side)}, which admits shards {sorted(shards)}; promoting the replica")
        began, asked = time.monotonic(), self.watch.asked.copy()
        world.network.isolate(side)
        world.store.promote()
        self.check_side(leader)
        successor = wait_for("a leader on the other side", lambda: world.leader(besides=leader))
        say(f"{successor} leads after {time.monotonic() - began:.1f} s")
        self.await_other_side()
        say(f"the other side serves every shard after {time.monotonic() - began:.1f} s")
        # The split goes on, so that the old leader has time to lead again on the old primary if it wrongly can.
        time.sleep(world.ttl + LEASE)
        self.check_admissions()
        self.end_split(side)
        world.await_standby(leader, successor)
        wait_for("the cluster to be whole", lambda: world.settled(len(EXECUTORS)), pause=0.2)
        self.await_answers()
        self.check_watch(self.watch.asked - asked, time.monotonic() - began)
        say(f"{leader} is a standby, and {CUT_OFF} has its share again")

    def check_side(self, leader):
        """Fails unless the executor still reaches the old leader, and that the old primary."""
        if self.world.store.sql(PRIMARY, "SELECT pg_is_in_recovery()", host=leader) != "f":
            raise Failed(f"{PRIMARY} is no primary")
        run(*self.world.on_host(CUT_OFF), "curl", "-fsS", "--noproxy", "*", f"http://{self.world.http[leader]}/metrics")

    def await_other_side(self):
        """Waits until the executors that are not cut off admit every shard, and callers are answered."""

        def admits_all():
            return len(set().union(*map(self.watch.admitted, OTHERS))) == self.world.shards

        wait_for("the other side to admit every shard", lambda: self.watch.overlaps or admits_all())
        self.check_admissions()
        self.await_answers()

    def await_answers(self):
        now = time.monotonic()
        wait_for("every shard to answer", lambda: self.watch.overlaps or self.probes.all_since(now))
        self.check_admissions()

    def end_split(self, side):
        """The old primary is killed first, as a failover demands."""
        self.world.store.kill(PRIMARY)
        for host in side:
            self.world.network.heal(host)
        if self.world.missed:
            raise Failed(self.world.missed[0])

    def check_admissions(self):
        """Fails on any violation that the watch or the callers have seen."""
        if broken := self.seen():
            twice = [each for each in broken if "two executors admit" in each]
            raise Failed(f"{len(broken)} violations, such as {(twice or broken)[-1]}")

    def check_watch(self, told, seconds):
        """Fails unless every executor has said often enough what it admits."""
        result = Result()
        self.listen(result, told, seconds)
        if result.failures:
            raise Failed(result.failures[0])


def main():
    parser = arguments(__doc__)
    parser.add_argument("--shards", type=int, default=12, help="how many shards the cluster has, and probes")
    parser.add_argument("--concurrency", type=int, default=4, help="how many calls the load has under way at once")
    parser.add_argument(
        "--asynchronous",
        action="store_true",
        help="use an asynchronous replica: the old leader goes on, and the test fails with a shard admitted twice",
    )
    return perform(Split, SplitWorld, parser.parse_args())


if __name__ == "__main__":
    sys.exit(main())
