"""The layouts whose executors run agents: with one manager on SQLite, and with three on etcd.

Agents count the words of a text, and a probe on each shard counts its own calls. No caller may see an error.
"""

import argparse
import json
import math
from typing import Any

from chaos.supervision.panics import Panics
from chaos.words.local import Demo
from chaos.words.standbys import HaDemo
from testbed.clusters.agents import LEASE, AgentCluster
from testbed.clusters.standbys import MANAGERS, HaCluster
from testbed.commands import output
from testbed.processes import Child
from testbed.rows import Finding, Judge
from testbed.waiting import poll, wait_for
from testbed.workloads.story import Story

MANAGER_KINDS = ("executor_session", "leader", "persistence")
EXECUTOR_KINDS = ("agent", "lease_holder", "agent_host")
# The lease of the profile `lan`.
LAN_LEASE_S = 12
OPLOGS = ("--url", "sqlite:oplogs")


class AgentLayout(Story):
    """What both layouts share. Each starts the cluster of another demo, and tells a story of its own."""

    lease_s: float
    manager_kinds: tuple[str, ...]
    managers: tuple[str, ...]

    def __init__(self, cluster: AgentCluster, options: argparse.Namespace, judge: Judge) -> None:
        super().__init__(cluster, options)
        self.judge = judge
        self.panics = Panics(judge, self, cluster.folder, options.short)

    def assignments(self) -> list[dict[str, Any]]:
        return json.loads(self.cluster.admin("shards", "--json"))

    def await_leader(self) -> Child:
        raise NotImplementedError

    def served_again(self, since: float) -> float:
        if not self.probes.all_since(since):
            return math.inf

        # The first answer may be to a call that began earlier.
        return max([it.at for it in answers if it.at > since][1] for answers in self.probes.answers.values())

    def pause(self, seconds: float) -> None:
        poll(self.load.must_run, patience=seconds)

    def executor(self) -> Child:
        """The first that still runs."""
        return self.cluster.processes[next(filter(self.cluster.runs, self.cluster.executors))]

    def play(self) -> None:
        self.start()

        for name in self.managers:
            self.panics.allow_only(self.manager_kinds, self.cluster.processes[name])
        for name in self.cluster.executors:
            self.panics.allow_only(EXECUTOR_KINDS, self.cluster.processes[name])
        for name in self.cluster.gateways:
            self.panics.allow_only((), self.cluster.processes[name])

        self.run(len(self.cluster.executors))
        self.panics.expect_no_other_actors()

    def tell(self) -> None:
        wait_for("the load's first answers", lambda: self.load.must_run() or self.load.completed())
        self.plant_panics()

    def plant_panics(self) -> None:
        raise NotImplementedError

    def end_executor(self, kind: str) -> None:
        executor = self.executor()
        before = self.assignments()

        ended = self.panics.expect_abort(kind, executor, executor, kind)
        self.panics.expect_healing(kind, ended, has_led=False)

        running = sum(map(self.cluster.runs, self.cluster.executors))
        wait_for("the others to share its shards", lambda: self.cluster.settled(running), pause=0.2)
        needless = [it for it in self.panics.changed_since(before) if it["owner"] != executor.name]
        self.judge.expect_none(f"{kind}: moved shards of other executors", needless)

    def report(self, invocations: int) -> None:
        """The callers have seen no error, and each count is exact. The oplogs must agree with them."""
        self.judge.note(Finding("words counted exactly, without an error", str(invocations), "", True))

        wrong = []
        for shard, agent in self.probes.agents.items():
            acknowledged = len(self.probes.answers[shard])
            stored = self.stored_increments(agent)
            if stored != acknowledged:
                wrong.append(f"{agent} has {stored} increments, not {acknowledged}")
        writes = sum(map(len, self.probes.answers.values()))
        self.judge.expect_none(f"oplogs that differ from the probes' {writes} acknowledged writes", wrong)

        checked = self.cluster.attempt("shard-executor", "oplog", "check", *OPLOGS)
        self.judge.expect("no oplog has a gap, a stale entry or two writers in an epoch", checked.returncode == 0)

    def stored_increments(self, agent: str) -> int:
        entries = output(self.cluster.attempt("shard-executor", "oplog", "dump", f"counter/{agent}", *OPLOGS))
        return sum('"increment"' in entry for entry in entries.splitlines())


class OneManager(AgentLayout, Demo):
    lease_s = LEASE
    manager_kinds = MANAGER_KINDS
    managers = ("manager",)

    def await_leader(self) -> Child:
        wait_for("the manager to serve", lambda: self.cluster.run("shards").returncode == 0)
        return self.cluster.processes["manager"]

    def plant_panics(self) -> None:
        manager = self.await_leader()
        self.panics.expect_restart("executor_session", manager)
        self.panics.expect_restart("agent", self.executor())

        # Each new leadership must give away the shards of an executor that ends. All of this must be within a minute.
        self.panics.expect_restart("leader", manager)
        self.end_executor("lease_holder")
        self.panics.expect_restart("persistence", manager)
        self.end_executor("agent_host")
        self.fail_third_leadership(manager)

    def fail_third_leadership(self, manager: Child) -> None:
        title = "a third leadership in a minute"
        ended = self.panics.expect_abort("leader", manager, manager, title)

        self.cluster.manager()
        self.panics.expect_healing(title, ended, has_led=True)


class ThreeManagers(AgentLayout, HaDemo):
    cluster: HaCluster
    lease_s = LAN_LEASE_S
    manager_kinds = (*MANAGER_KINDS, "election")
    managers = MANAGERS

    def await_leader(self) -> Child:
        return self.cluster.processes[wait_for("a leader", self.cluster.leader)]

    def plant_panics(self) -> None:
        self.panics.expect_restart("leader", self.await_leader())
        self.panics.expect_restart("persistence", self.await_leader())
        self.end_leading_manager()

        # The short run has tried these on one manager, where a lease is shorter.
        if not self.options.short:
            self.panics.expect_restart("executor_session", self.await_leader())
            self.panics.expect_restart("agent", self.executor())
            self.end_executor("lease_holder")
            self.end_executor("agent_host")

    def end_leading_manager(self) -> None:
        leader = self.await_leader()
        before = self.assignments()

        ended = self.panics.expect_abort("election", leader, leader, "election")
        self.panics.expect_healing("election", ended, has_led=True)

        self.panics.outlast_lease()
        self.judge.expect_none("election: shards with another owner or epoch", self.panics.changed_since(before))
