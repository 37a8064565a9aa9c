"""Upgrade three running clusters of the last release, one process at a time and under load, as docs/operate/upgrade.md says.

`agents` has three managers on etcd, three executors and two gateways. `library` has one manager on SQLite and three
copies of examples/carts.rs on PostgreSQL. `library-ha` has those copies and three managers. Where there are three,
they are upgraded as witnesses, and witnesses are switched off and on while old and new hosts run. Exit code 0: every
process ran the old release and then the new one, no caller saw an error, and every acknowledged write is there once.
The logs are kept if something failed.
"""

import argparse
import http.client
import signal
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from testbed.checks import Failed, say
from testbed.clusters.agents import AgentCluster
from testbed.clusters.services import ServiceCluster
from testbed.clusters.standbys import MANAGERS, RESTARTED, HaCluster
from testbed.ports import free_port
from testbed.script import arguments, perform
from testbed.waiting import PATIENCE, wait_for
from testbed.workloads.carts import CartStory
from testbed.workloads.probes import Probes
from testbed.workloads.story import BUSY, SECOND, Story

EXECUTORS = ("executor-1", "executor-2", "executor-3")
GATEWAYS = ("gateway-1", "gateway-2")
# Host by host, so that new gateways call old executors and old gateways call new ones.
FIRST_HOST, OTHER_HOSTS = ("executor-1", "gateway-1"), ("executor-2", "gateway-2", "executor-3")
CALLS_PER_CONNECTION = 5
LEASE_MS = 12_000  # of the profile `lan`
WITNESS_LEASE_MS = 6_000
WHOLE_S = 1500.0  # for each cluster

# Runs an action under a name, and judges what callers saw.
Step = Callable[[str, Callable[[], None]], None]


class Upgradable(AgentCluster):
    """A cluster that starts with the old binaries. Each process keeps its settings and addresses when it restarts."""

    profile = "lease.profile=lan"

    def __init__(self, options: argparse.Namespace, folder: str) -> None:
        super().__init__(options, folder)
        self.old, self.new = Path(options.old).resolve(), self.bin
        self.bin = self.old
        self.servers: dict[str, tuple[str, ...]] = {}

    def serve(self, name: str, binary: str, command: str, *settings: str) -> str:
        if name not in self.servers:
            ports = [f"listen.http=127.0.0.1:{free_port()}"]
            if binary == "shard-executor":
                ports.append(f"listen.grpc=127.0.0.1:{free_port()}")
            self.servers[name] = (binary, command, *settings, *ports)
        return super().serve(name, *self.servers[name])

    def version(self) -> str:
        """The version of the installed release."""
        return self.attempt("shard-manager", "--version").stdout.strip().rpartition(" ")[2]

    def install(self) -> None:
        """Switches to the new binaries for all that starts from now on, and checks each configuration with them."""
        old_version = self.version()
        self.bin = self.new
        if self.version() == old_version:
            raise Failed(f"{self.old} and {self.new} both hold version {old_version}")
        say(f"upgrading from {old_version} to {self.version()}")
        for name, (binary, command, *settings) in self.servers.items():
            role = ["--route"] if command == "route" else []
            check = self.attempt(binary, *(f"--set={setting}" for setting in settings), "config", *role, "check")
            if check.returncode:
                raise Failed(f"the new release refuses the configuration of {name}: {check.stdout}{check.stderr}")

    def is_ready(self, name: str) -> bool:
        """Whether a server passes `/readyz`."""
        return self.passes(name, "/readyz")

    def must_run(self, name: str, release: Path) -> None:
        """Fails unless the kernel says that the process runs a program of this release."""
        self.processes[name].must_run()
        expected = release / (self.servers[name][0] if name in self.servers else "examples/carts")
        running = Path(f"/proc/{self.processes[name].pid}/exe")
        if not running.samefile(expected):
            raise Failed(f"{name} runs {running.readlink()}, not {expected}")

    def upgrade(self, name: str) -> None:
        self.must_run(name, self.old)
        self.restart(name)

    def restart(self, name: str) -> None:
        """Restarts one process and waits as the manual's rolling restart does."""
        self.stop(name)
        if name in self.servers:
            self.serve(name, *self.servers[name])
            wait_for(f"{name} to be ready", lambda: self.is_ready(name))
        else:
            self.executor(name)
        wait_for(f"`status` to exit with 0 after {name}", lambda: self.run("status").returncode == 0, pause=0.2)
        self.must_run(name, self.bin)

    def status(self) -> dict[str, Any]:
        """What the leader says of the cluster; empty if none answers."""
        return self.report("status") or {}

    def outlast_a_lease(self) -> None:
        """Waits until all leases of earlier leaders are over. A restart is too short to show that renewals work."""
        wait_for("the leader to outlast a lease", lambda: self.status().get("leading_ms", 0) > LEASE_MS, pause=0.5)

    def must_be_upgraded(self) -> None:
        """Fails unless every process runs the new release, and each executor has told the leader so."""
        names = self.servers.keys() | self.executors.keys()
        for name in names:
            self.must_run(name, self.new)
        version, programs = self.version(), self.status().get("programs", [])
        # A library host reports its version without the hash.
        current = [program for program in programs if program["version"] in (version, version.partition("+")[0])]
        if sum(len(program["executors"]) for program in current) != len(self.executors):
            raise Failed(f"not every executor reports version {version}: {programs}")
        say(f"all {len(names)} processes ran the old release and now run {version}")


class EtcdCluster(Upgradable, HaCluster):
    """Three managers on etcd, which can become witnesses."""

    def start_managers(self) -> str:
        """Returns the name of the one that leads."""
        self.store.start_all()
        for name in MANAGERS:
            self.manager(name)
        return wait_for("a leader", self.leader)

    def switch_witnesses(self, on: bool) -> None:
        """Restarts the managers in turn. The leader is second, so that a manager of either kind may follow it."""
        leader, setting = wait_for("a leader", self.leader), f"witness.managers={self.manager_grpc}"
        first, last = (name for name in MANAGERS if name != leader)
        for name in (first, leader, last):
            others = tuple(word for word in self.servers[name] if word != setting)
            self.servers[name] = (*others, setting) if on else others
            self.restart(name)
        self.outlast_a_lease()
        # A plain lease is renewed when 8 s are left.
        expected = dict.fromkeys(self.executors.values(), not on)

        def long_leases() -> dict[str, bool]:
            executors = self.status().get("executors", [])
            return {it["address"]: it["lease_remaining_ms"] > WITNESS_LEASE_MS for it in executors}

        wait_for("witnessed leases" if on else "plain leases", lambda: long_leases() == expected, pause=0.5)

    def freeze_store(self) -> None:
        """For longer than any lease, so that only witnesses can keep the shards served."""
        for member in self.store.members:
            self.signal(member, signal.SIGSTOP)
        time.sleep(LEASE_MS / 1000 + RESTARTED)
        for member in self.store.members:
            self.signal(member, signal.SIGCONT)
        wait_for("a leader", self.leader)

    def use_old_witnesses(self, step: Step) -> None:
        """Before the upgrade, so that old and new managers are each other's witnesses."""
        step("old witnesses on", lambda: self.switch_witnesses(on=True))

    def try_witnesses(self, step: Step, upgrade_rest: Callable[[], None]) -> None:
        """Switches with old and new hosts, and ends the upgrade under witnesses. No `step` may move a shard."""
        step("frozen, mixed", self.freeze_store)
        step("witnesses off", lambda: self.switch_witnesses(on=False))
        step("on again", lambda: self.switch_witnesses(on=True))
        upgrade_rest()
        step("store frozen", self.freeze_store)
        step("off, all new", lambda: self.switch_witnesses(on=False))


class LibraryCluster(Upgradable, ServiceCluster):
    """One manager, and library hosts on PostgreSQL."""


class HaLibraryCluster(EtcdCluster, LibraryCluster):
    """Three managers on etcd, and library hosts on PostgreSQL."""


class BalancedConnection(http.client.HTTPConnection):
    """Goes round the gateways that pass `/readyz`, as a load balancer does. It never repeats a call."""

    def __init__(self, cluster: EtcdCluster, turn: int) -> None:
        super().__init__("127.0.0.1", timeout=PATIENCE)
        self.cluster, self.turn, self.calls = cluster, turn, 0

    def connect(self) -> None:
        for _ in GATEWAYS:
            self.turn += 1
            gateway = GATEWAYS[self.turn % len(GATEWAYS)]
            if self.cluster.is_ready(gateway):
                self.port, self.calls = int(self.cluster.http[gateway].rpartition(":")[2]), 0
                super().connect()
                return
        raise Failed("no gateway is ready")

    def request(self, method: str, url: str, headers: dict[str, str]) -> None:
        # Without this, a restarted gateway would get no calls.
        if self.calls == CALLS_PER_CONNECTION:
            self.close()
        super().request(method, url, headers=headers)
        self.calls += 1


class BalancedProbes(Probes):
    """One caller for each shard, behind a load balancer."""

    def connect(self, shard: int) -> BalancedConnection:
        return BalancedConnection(self.cluster, shard)


class AgentUpgrade(Story):
    """Upgrades while words are counted over gRPC and each shard's counter is incremented over HTTP."""

    def __init__(self, cluster: EtcdCluster, options: argparse.Namespace) -> None:
        super().__init__(cluster, options)
        self.probes = BalancedProbes(cluster)

    def start(self) -> None:
        say(f"starting etcd, three managers, three executors and two gateways in {self.cluster.folder}")
        self.cluster.start_managers()
        for name in EXECUTORS:
            self.cluster.executor(name)
        for name in GATEWAYS:
            self.cluster.gateway(name)
        wait_for("the gateways to be ready", lambda: all(map(self.cluster.is_ready, GATEWAYS)))

    def tell(self) -> None:
        self.during("old release", self.count_more, len(EXECUTORS), 0, None)
        self.cluster.use_old_witnesses(self.without_moves)
        self.cluster.install()
        self.upgrade_each(MANAGERS)
        self.without_moves("old executors renew", self.cluster.outlast_a_lease)
        self.upgrade_each(FIRST_HOST)
        self.cluster.try_witnesses(self.without_moves, lambda: self.upgrade_each(OTHER_HOSTS))
        self.cluster.must_be_upgraded()

    def without_moves(self, what: str, action: Callable[[], None]) -> None:
        self.during(what, action, len(EXECUTORS), 0, RESTARTED)

    def upgrade_each(self, names: Iterable[str]) -> None:
        for name in names:
            self.upgrade(name)

    def upgrade(self, name: str) -> None:
        def restart() -> None:
            self.cluster.upgrade(name)
            self.count_more()

        # An executor's share leaves it, and as many shards come back.
        moves = 2 * -(-self.cluster.shards // len(EXECUTORS)) if name in EXECUTORS else 0
        self.during(f"upgrade {name}", restart, len(EXECUTORS), moves, RESTARTED)

    def count_more(self) -> None:
        """Waits for the load to advance, so that each mix of versions serves it."""
        before = self.load.completed()
        wait_for("the load to advance", lambda: self.load.must_run() or self.load.completed() > before)


class LibraryUpgrade(CartStory):
    """Upgrades while callers write to every shard. They follow 421 and wait after 503; anything else is an error."""

    def run(self, services: int) -> None:
        self.settle(services)
        began = time.monotonic()
        self.install()
        for manager in self.cluster.servers:
            self.without_moves(f"upgrade {manager}", self.cluster.upgrade, manager)
        self.without_moves("old hosts renew", self.cluster.outlast_a_lease)
        self.upgrade_hosts()
        self.cluster.must_be_upgraded()
        for caller in self.callers:
            caller.stopped.set()
            caller.join(PATIENCE)
        self.report()
        # The report leaves out the time between its steps.
        outcomes = {what for caller in self.callers for at, what in caller.others if at > began}
        if errors := outcomes - {421, 503}:
            raise Failed(f"callers saw {errors}")
        self.check_database()

    def install(self) -> None:
        self.cluster.install()

    def upgrade_hosts(self) -> None:
        self.upgrade_each(self.cluster.executors)

    def upgrade_each(self, names: Iterable[str]) -> None:
        for name in names:
            self.step(f"upgrade {name}", self.cluster.upgrade, name)

    def without_moves(self, what: str, action: Callable[..., None], *args: str) -> None:
        owners = self.owners()
        self.step(what, action, *args)
        if self.owners() != owners:
            raise Failed(f"{what}: the owner or the epoch of a shard has changed")

    def owners(self) -> list[list[str]]:
        """Each shard's epoch and writer, as the database has them."""
        return self.cluster.postgres.rows("SELECT shard, epoch, writer FROM shard_epoch ORDER BY shard")

    def step(self, what: str, action: Callable[..., None], *args: str) -> None:
        """Runs an action, and notes what callers saw until every shard was written to again."""

        def bounded() -> float:
            action(*args)
            return RESTARTED - SECOND - BUSY  # `during` adds these two

        self.during(what, bounded, errors_allowed=False)


class HaLibraryUpgrade(LibraryUpgrade):
    """Also switches witnesses on and off."""

    def start_managers(self) -> str:
        return self.cluster.start_managers()

    def install(self) -> None:
        self.cluster.use_old_witnesses(self.without_moves)
        super().install()

    def upgrade_hosts(self) -> None:
        first, *others = self.cluster.executors
        self.upgrade_each([first])
        self.cluster.try_witnesses(self.without_moves, lambda: self.upgrade_each(others))


def main() -> int:
    """Upgrades each cluster in turn; the exit code."""
    clusters = {
        "agents": (AgentUpgrade, EtcdCluster),
        "library": (LibraryUpgrade, LibraryCluster),
        "library-ha": (HaLibraryUpgrade, HaLibraryCluster),
    }
    parser = arguments(__doc__)
    parser.add_argument("--old", required=True, help="where the binaries of the last release stand")
    parser.add_argument("--only", choices=clusters, help="upgrade one of the clusters")
    parser.add_argument("--shards", type=int, default=12, help="how many shards, each with one caller")
    parser.set_defaults(text="/usr/share/common-licenses/GPL-3", concurrency=8, invocations=5000)
    parser.set_defaults(service=None, short=False)
    options = parser.parse_args()
    for folder in (options.old, options.bin):
        for program in ("shard-manager", "shard-executor", "examples/carts"):
            if not Path(folder, program).is_file():
                parser.error(f"{folder} lacks {program}; `make trial NAME=upgrade` builds it")
    for name in [options.only] if options.only else clusters:
        if code := perform(*clusters[name], options, WHOLE_S):
            return code
    return 0


if __name__ == "__main__":
    sys.exit(main())
