"""The cluster of `make demo-outage`: a store, three managers, a gateway and Python hosts, each in its own namespace."""

import argparse
import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from demo_cluster import PATIENCE, Failed, wait_for
from demo_etcd import Etcd
from demo_ha_cluster import GATEWAYS, MANAGERS, NetworkCluster
from demo_network import run
from demo_outage_journal import Ownership
from demo_patroni import Patroni

STORES = {"postgres": Patroni, "etcd": Etcd}
GATEWAY = GATEWAYS[0]
HOSTS = tuple(f"host-{number}" for number in range(1, 11))
HERE = Path(__file__).resolve().parent
LOAD_S = 0.1
# The defaults of witness.lease and lease.duration.
WITNESS_LEASE_S, PLAIN_LEASE_S = 6, 60
DEMOTION_S = 30  # Patroni's ttl


class OutageCluster(NetworkCluster):
    """It has the recommended settings, and otherwise the defaults."""

    def __init__(self, options: argparse.Namespace, folder: str, store: type | None = None) -> None:
        super().__init__(options, folder, store or STORES[options.store], HOSTS)
        self.witnesses = options.witnesses
        self.ownership = Ownership(self.folder / "journal")
        self.host_program: tuple[object, ...] = (sys.executable, HERE / "demo_outage_host.py")

    def manager(self, name: str) -> None:
        settings = [*self.store.settings(), f"cluster.shard_count={self.shards}", "leadership.standby_grpc=redirect"]
        if self.witnesses:
            settings.append(f"witness.managers={self.manager_grpc}")
        if self.witnesses and not isinstance(self.store, Etcd):
            settings.append(f"leadership.demotion_time={DEMOTION_S}s")
        self.serve(name, "shard-manager", "serve", *settings)

    def start_control_plane(self) -> None:
        self.store.start_all()
        for name in MANAGERS:
            self.manager(name)
        self.await_leader()
        self.start_gateway()

    def start_gateway(self) -> None:
        settings = (f"route.managers={self.manager_grpc}", "route.forward=http", "route.check_hosts=true")
        self.serve(GATEWAY, "shard-executor", "route", *settings)

    def start_host(self, name: str, *flags: str) -> None:
        variables = (
            f"TMPDIR={self.folder}",
            f"LEASEHOLD_EXECUTOR={self.bin / 'shard-executor'}",
            f"PYTHONPYCACHEPREFIX={sys.prefix}/cache",  # Compiling the imports would slow down each restart.
        )
        program = (*self.host_program, name, self.host(name), self.manager_grpc)
        self.start_program(name, "env", *variables, *program, f"--load={LOAD_S}", *flags)

    def has_settled(self, name: str) -> bool:
        """Whether the host's present process has. Fails if it has ended."""
        if not self.runs(name):
            raise Failed(f"{name} has ended; see {self.processes[name].log}")
        return bool(self.ownership.journal.all("settled", pid=self.processes[name].pid))

    def stop(self, name: str) -> None:
        # uvicorn raises the signal again when it has shut down.
        if (code := self.signal(name, signal.SIGTERM)) not in (0, -signal.SIGTERM):
            raise Failed(f"{name} ended with {code} after SIGTERM")

    def kill(self, name: str) -> None:
        """Kills all that runs in the namespace of `name`. It is stopped first, so that no holder reports the end."""
        pids = run("ip", "netns", "pids", self.network.namespace(name)).split()
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid), number)
        self.processes[name].wait(PATIENCE)
        self.ownership.note_kill(self.processes[name].pid, time.monotonic())

    def vanish(self, *names: str) -> float:
        """These machines go without closing a connection. Returns when they were unplugged."""
        self.network.unplug(names)
        at = time.monotonic()
        for name in names:
            self.kill(name)
        return at

    def await_leader(self) -> str:
        return wait_for("a leader", self.leader, 2 * PATIENCE, 0.5)

    def operate(self, *words: object, at: str | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a command of `shard-manager`. With `at`, it runs on that manager's host and asks only there."""
        managers = self.addresses[at] if at else self.manager_grpc
        command = [*self.command(at, self.bin / "shard-manager"), *map(str, words), "--manager", managers]
        return subprocess.run(command, capture_output=True, text=True, timeout=2 * PATIENCE, check=False)

    def order(self, *words: object, at: str | None = None) -> None:
        """Runs such a command, which must succeed."""
        if (ended := self.operate(*words, at=at)).returncode:
            raise Failed(f"`{' '.join(map(str, words))}` ended with {ended.returncode}: {ended.stdout}{ended.stderr}")

    def status(self, manager: str) -> dict[str, Any]:
        return json.loads(self.get(manager, "/v1/status"))

    def rides_through(self) -> bool:
        """Whether a witness has extended a lease lately."""
        pages = (self.get(name, "/metrics") for name in filter(self.runs, MANAGERS))
        return any(re.search(r"^leasehold_witness_riding_through [1-9]", page, re.MULTILINE) for page in pages)

    def end(self) -> None:
        try:
            for name in self.processes.keys() & {*HOSTS, *self.store.members}:
                self.kill(name)
        finally:
            super().end()
