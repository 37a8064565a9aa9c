"""One row of `make demo NAME=outage` on its own cluster: the steps and the judgements that rows share."""

import contextlib
import math
import re
import time
from collections.abc import Callable, Iterator

from chaos.outage.callers import Callers
from chaos.outage.cluster import GATEWAY, HOSTS, OutageCluster
from testbed.checks import Failed
from testbed.clusters.standbys import MANAGERS
from testbed.rows import Finding, Judge
from testbed.waiting import PATIENCE, poll, wait_for

CALLERS = 16
POLL_S = 0.25
PROGRESS_S = 20
# How long a recovery is waited for, so that one that misses its bound is still measured.
RECOVERY_S = 240


class Trial(Judge):
    def __init__(self, row: str, cluster: OutageCluster, findings: list[Finding]) -> None:
        super().__init__(row, findings)
        self.cluster = cluster
        self.ownership, self.journal = cluster.ownership, cluster.ownership.journal
        self.callers = Callers(cluster.http[GATEWAY], cluster.shards)
        self.shards = set(range(cluster.shards))  # those that must be served
        self.began = time.monotonic()

    def start_hosts(self, *flags: str, count: int = 4) -> tuple[str, ...]:
        """Starts hosts, and callers for some shards of each. The first shard of each host has no caller."""
        hosts = HOSTS[:count]
        for host in hosts:
            self.cluster.start_host(host, *flags)

        def balanced() -> bool:
            shares = (len(self.ownership.served(host)) >= self.cluster.shards // count for host in hosts)
            return all(map(self.cluster.has_settled, hosts)) and all(shares) and self.all_served()

        wait_for("the hosts to settle", balanced, pause=POLL_S, patience=2 * PATIENCE)
        self.cluster.store.wait_until_healthy()
        for host in hosts:
            self.callers.follow(set(sorted(self.ownership.served(host))[: 0 : -self.cluster.shards // CALLERS]))
        wait_for("the first answers", lambda: self.callers.answered(self.shards, self.began), pause=POLL_S)
        self.began = time.monotonic()
        return hosts

    def all_served(self) -> bool:
        return self.shards <= self.ownership.served()

    def wait(self, seconds: float, until: Callable[[], object] = lambda: False) -> float:
        """Waits and shows progress. Returns how long it took `until` to hold, or infinity."""
        began = time.monotonic()

        def holds() -> object:
            if time.monotonic() > self.said + PROGRESS_S:
                failed = len(self.callers.errors(self.shards, self.began))
                self.say(f"{len(self.ownership.served())} shards served; {failed} of {len(self.callers.calls)} calls failed")
            return until()

        return time.monotonic() - began if poll(holds, POLL_S, seconds) else math.inf

    def await_grants(self) -> None:
        """Waits until a leader grants again, and no host needs the witnesses."""

        def grants() -> bool:
            for name in MANAGERS:
                self.cluster.processes[name].must_run()
            return self.cluster.leader() and not self.cluster.rides_through() and self.all_served()

        self.expect("a leader grants again", self.wait(RECOVERY_S, grants) < math.inf)

    @contextlib.contextmanager
    def store_blocked(self, *verdict: str) -> Iterator[None]:
        """Applies a verdict of iptables to all that the managers send to the store."""
        network, ports = self.cluster.network, self.cluster.store.client_ports
        managers = ",".join(map(network.address, MANAGERS))
        for server, port in ports.items():
            network.rules(server, "-A", "INPUT", "-s", managers, "-p", "tcp", "--dport", port, "-j", *verdict)
        yield
        for server in ports:
            network.rules(server, "-F")

    def expect_status(self, *words: str, at: str | None = None) -> int:
        """One line of `status` must have all the words. Returns its exit code."""
        ended = self.cluster.run("status", at=at)
        text = ended.stdout + ended.stderr
        found = any(all(re.search(rf"(?i)\b{word}\b", line) for word in words) for line in text.splitlines())
        self.expect(f"status{f' at {at}' if at else ''} says {' and '.join(map(repr, words))}", found)
        if not found:
            self.say(f"it says:\n{text}")
        return ended.returncode

    def expect_recovery(self, shards: set[int], since: float, bound: float) -> None:
        """Each of these shards must be loaded again, and their callers answered."""

        def recovered() -> float | None:
            loads = self.ownership.first_loads(shards, since)
            answered = len(loads) == len(shards) and self.callers.answered(shards, since)
            return max(answered, *loads) if answered else None

        self.wait(RECOVERY_S, recovered)
        self.expect_within(f"{len(shards)} shards are served after", (recovered() or math.inf) - since, bound)

    def expect_no_failed_call(self, shards: set[int]) -> None:
        now = time.monotonic()
        # Calls that are under way must count.
        self.wait(PATIENCE, lambda: self.callers.answered(shards, now) or self.callers.errors(shards, self.began))
        what = "failed calls" if len(shards) == self.cluster.shards else "failed calls to the other shards"
        self.expect_none(what, self.callers.errors(shards, self.began))

    def expect_no_harm(self) -> None:
        self.expect_no_failed_call(self.shards)
        changed = {it.shard: it for it in reversed(self.journal.all("lost", "assigned", since=self.began))}
        self.expect_none("shards lost or loaded again", sorted(changed.values(), key=lambda it: it.at))
        if changed:
            self.say(f"not served for up to {self.ownership.longest_gap(self.shards, self.began, time.monotonic()):.0f} s")

    def finish(self) -> None:
        """The judgements that end every row."""
        self.callers.stop()
        self.expect_none(f"failures in a last call to each of {len(self.shards)} shards", self.callers.sweep(self.shards))
        self.expect_none("shards admitted twice", self.ownership.admitted_twice())
        self.expect_none("epochs told twice", self.ownership.told_twice())
        if self.cluster.missed:
            raise Failed(self.cluster.missed[0])
