"""One manager on loopback, with its state in memory. The test starts the executors."""

import itertools
import json
import subprocess
from pathlib import Path
from typing import Any

from testbed.calls import call
from testbed.clusters.base import Cluster
from testbed.journal import Journal
from testbed.processes import Child
from testbed.waiting import PATIENCE, wait_for

# Far beyond PATIENCE: what happens in a test with such a lease, grace or stall timeout did not wait for it.
LONG = 600.0
# The lease and the grace of the failure cases.
T, G = 3.0, 1.0


class LocalCluster(Cluster):
    """Keep the path of its folder short, because sockets are made in it."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.numbers = itertools.count()
        self.journal = Journal(folder / "journal")
        self.journal.path.touch()

    @property
    def manager_http(self) -> str:
        return self.http["manager"]

    def command_flags(self) -> list[str]:
        return ["--timeout", f"{PATIENCE:g}s"]

    def cluster(self, shards: int, *settings: str, lease: float = LONG) -> None:
        """Starts the manager. Tests run different programs in one cluster, so it accepts any service."""
        times = (f"lease.duration={lease:g}s", f"lease.call_deadline_floor={min(lease / 6, 10):g}s")
        basics = ("store.url=memory:", f"cluster.shard_count={shards}", "rebalance.settle=0s", "cluster.service=*")
        self.manager_grpc = self.serve("manager", "shard-manager", "serve", *basics, *times, *settings)
        self.shards = shards

    def gateway(self, *others: str, key: str = "path:/keys/{key}") -> str:
        return self.forwarding_gateway("gateway", f"route.key={key}", *others)

    def sidecar(self) -> tuple[Child, str]:
        """A holder and its socket, which is the same each time."""
        path = str(self.folder / "sidecar.sock")
        holder = Child(self, "sidecar", [self.bin / "shard-executor", "hold", "--socket", path])
        wait_for("the sidecar's socket", Path(path).exists)
        return holder, path

    def move_all(self, source: Child, target: Child) -> None:
        self.admin("drain", source.name)
        self.admin("undrain", target.name)

    def says(self, text: str, *words: object) -> subprocess.CompletedProcess[str]:
        """Waits until a command prints this text."""
        what = f"{words} to say {text!r}"
        return wait_for(what, lambda: done if text in (done := self.run(*words)).stdout else None, 0.05)

    def get(self, path: str) -> Any:
        return json.loads(call(self.manager_http, f"GET {path}").text)

    def executor(self, name: str) -> dict[str, Any]:
        """What the status says of it; empty if nothing."""
        return next((it for it in self.get("/v1/status")["executors"] if it["name"] == name), {})

    def key_of(self, shard: int) -> str:
        keys = (f"key-{number}" for number in range(100 * self.shards))
        return next(key for key in keys if self.get(f"/v1/where/{key}")["shard"] == shard)

    def print_logs(self, tail: int) -> None:
        print(f"logs and the journal are in {self.folder}")
        for log in sorted(self.folder.glob("*.log")):
            if "manager" not in log.name and (lines := log.read_text().splitlines()):
                print(log.name, *lines[-tail:], sep="\n  ")
