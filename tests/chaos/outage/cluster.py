"""The cluster of `make demo NAME=outage`: a store, three managers, a gateway and Python hosts, each in its own namespace."""

import argparse
import json
import re
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from chaos.outage.journal import Ownership
from testbed.clusters.standbys import GATEWAYS, MANAGERS, NetworkCluster
from testbed.commands import run
from testbed.processes import Child, signal_each
from testbed.stores.etcd import Etcd
from testbed.stores.patroni import Patroni
from testbed.waiting import PATIENCE, wait_for

STORES = {"postgres": Patroni, "etcd": Etcd}
GATEWAY = GATEWAYS[0]
HOSTS = tuple(f"host-{number}" for number in range(1, 11))
HERE = Path(__file__).resolve().parent
LOAD_S = 0.1
# The defaults of witness.lease and lease.duration.
WITNESS_LEASE_S, PLAIN_LEASE_S = 6, 60
DEMOTION_S = 30  # The default of leadership.demotion_time, and Patroni's ttl


class OutageCluster(NetworkCluster):
    """It has the recommended settings, and otherwise the defaults."""

    def __init__(self, options: argparse.Namespace, folder: str, store: type | None = None) -> None:
        super().__init__(options, folder, store or STORES[options.store], HOSTS)
        self.witnesses = options.witnesses
        self.ownership = Ownership(self.folder / "journal")
        self.host_program: tuple[object, ...] = (sys.executable, HERE / "host.py")

    def manager(self, name: str) -> None:
        settings = [*self.store.settings(), f"cluster.shard_count={self.shards}", "leadership.standby_grpc=redirect"]
        if self.witnesses:
            settings.append(f"witness.managers={self.manager_grpc}")
        self.serve(name, "shard-manager", "serve", *settings)

    def start_control_plane(self) -> None:
        self.store.start_all()
        for name in MANAGERS:
            self.manager(name)
        self.await_leader()
        self.start_gateway()

    def start_gateway(self) -> None:
        self.forwarding_gateway(GATEWAY)

    def start_host(self, name: str, *flags: str) -> None:
        program = (*self.host_program, name, self.host(name), self.manager_grpc)
        Child(self, name, [*program, f"--load={LOAD_S}", *flags])

    def has_settled(self, name: str) -> bool:
        """Whether the host's present process has. Fails if it has ended."""
        self.processes[name].must_run()
        return bool(self.ownership.journal.all("settled", pid=self.processes[name].pid))

    def stop(self, name: str, accepted: tuple[int, ...] = (0, -signal.SIGTERM)) -> None:
        """uvicorn raises the signal again when it has shut down."""
        super().stop(name, accepted)

    def kill(self, name: str) -> None:
        """Kills all that runs in the namespace of `name`. It is stopped first, so that no holder reports the end."""
        pids = run("ip", "netns", "pids", self.network.namespace(name)).split()
        for number in (signal.SIGSTOP, signal.SIGKILL):
            signal_each(map(int, pids), number)
        self.processes[name].exit_code()
        self.ownership.note_kill(self.processes[name].pid, time.monotonic())

    def vanish(self, *names: str) -> float:
        """These machines go without closing a connection. Returns when they were unplugged."""
        self.network.unplug(names)
        at = time.monotonic()
        for name in names:
            self.kill(name)
        return at

    def await_leader(self) -> str:
        return wait_for("a leader", self.leader, pause=0.5, patience=2 * PATIENCE)

    def run(self, *words: object, at: str | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a command of `shard-manager`. With `at`, it runs on that manager's host and asks only there."""
        managers = self.addresses[at] if at else self.manager_grpc
        return self.attempt("shard-manager", *words, "--manager", managers, at=at)

    def status(self, manager: str) -> dict[str, Any]:
        return json.loads(self.page(manager, "/v1/status"))

    def rides_through(self) -> bool:
        """Whether a witness has extended a lease lately."""
        pages = (self.page(name, "/metrics") for name in filter(self.runs, MANAGERS))
        return any(re.search(r"^leasehold_witness_riding_through [1-9]", page, re.MULTILINE) for page in pages)

    def end(self) -> None:
        try:
            for name in self.processes.keys() & {*HOSTS, *self.store.members}:
                self.kill(name)
        finally:
            super().end()
