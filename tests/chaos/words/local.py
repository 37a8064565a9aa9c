"""Kill, freeze and restart a real cluster while it counts every word of a text; every count must come out exact.

One manager (SQLite), four executors that share one directory of oplogs, and one gateway run as processes on loopback.
"Demos" in `tests/README.md` says how each bound follows from the protocol, and how "not served" is measured. Exit
code 0: all counts were exact, no caller saw an error, and no shard was without service for longer, or moved more often,
than the protocol allows. Every process is ended; the folder is removed, or kept with its logs when something failed.
"""

import signal
import sys
import time
from pathlib import Path

from testbed.checks import say
from testbed.clusters.agents import GRACE, HOLDER_LEASE, LEASE, RENEW_AFTER, AgentCluster
from testbed.waiting import wait_for
from testbed.workloads.story import BUSY, SECOND, Story, main

# One attempt to renew in the lease profile `fast`, in seconds.
ATTEMPT = 0.5


class Demo(Story):
    """One manager: its executors crash, freeze and restart, and then it is killed itself."""

    def start(self):
        say(f"starting one manager, four executors and a gateway in {self.cluster.folder}")
        self.cluster.manager()
        for number in range(1, 5):
            self.cluster.executor(f"executor-{number}")
        self.cluster.gateway("gateway-1")

    def tell(self):
        shards, third = self.cluster.shards, -(-self.cluster.shards // 3)
        self.during("quiet", lambda: time.sleep(3), 4, 0, None)
        self.during("kill -9 an executor", self.crash, 3, shards // 4, LEASE + SECOND + BUSY)
        self.during("freeze one for 9 s, wake it", self.freeze, 3, 2 * third, LEASE + SECOND + BUSY)
        self.during("SIGTERM one, start it", self.restart, 3, 2 * third, GRACE + SECOND)
        self.during("kill -9 the manager, 6 s", self.without_manager, 3, 0, None)

    def crash(self):
        self.cluster.signal("executor-1", signal.SIGKILL)

    def freeze(self):
        """Where it hurts most: in the middle of a transaction on the store that all share, if 500 tries hit one."""
        for _ in range(500):
            self.cluster.processes["executor-2"].freeze(pause=0.001)
            if self.writes("executor-2"):
                say("frozen with the oplogs' write lock in its hands")
                break
            self.cluster.signal("executor-2", signal.SIGCONT)
            time.sleep(0.003)
        else:
            self.cluster.signal("executor-2", signal.SIGSTOP)
        time.sleep(3 * LEASE)
        self.cluster.signal("executor-2", signal.SIGCONT)

    def writes(self, name):
        """Whether a process is in the middle of a transaction: it has SQLite's write lock, byte 120 of the WAL index."""
        pid, indexes = str(self.cluster.processes[name].pid), (self.cluster.folder / "oplogs").glob("gen-*.db-shm")
        inodes = {str(index.stat().st_ino) for index in indexes}
        locks = map(str.split, Path("/proc/locks").read_text().splitlines())
        return any(
            lock[1] == "POSIX" and lock[3:5] == ["WRITE", pid] and lock[5].split(":")[2] in inodes
            and int(lock[6]) <= 120 <= int(lock[7]) for lock in locks if len(lock) == 8
        )  # fmt: skip

    def restart(self):
        self.cluster.stop("executor-3")
        wait_for("its shards to be elsewhere", lambda: self.cluster.settled(2), pause=0.2)
        self.cluster.executor("executor-3")

    def without_manager(self):
        """Returns the bound: from the end of the leases, renewed up to a third before, to the next answered renewal."""
        self.cluster.signal("manager", signal.SIGKILL)
        killed = time.monotonic()
        time.sleep(2 * LEASE)
        self.cluster.manager()
        outage = time.monotonic() - killed
        return outage - (HOLDER_LEASE - RENEW_AFTER) + ATTEMPT + SECOND + BUSY


if __name__ == "__main__":
    sys.exit(main(Demo, AgentCluster, __doc__))
