"""The clusters of `make demo NAME=live`."""

import re
import signal
from pathlib import Path

from chaos.up.cluster import MACHINES, Shop
from testbed import commands
from testbed.clusters.base import Cluster
from testbed.clusters.units import POLL_S, Unit, Variables
from testbed.paths import example
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import wait_for
from testbed.workloads.editors import Clients, create_document


class Documents(Shop):
    """The example `document` on three units behind HAProxy."""

    def __init__(self, folder: str, binaries: str | Path, language: str) -> None:
        super().__init__(folder, binaries)
        self.language = language
        self.name = "document"
        self.shards = 64

    def defaults(self, name: str) -> Variables:
        return super().defaults(name) | {"LEASEHOLD__CLUSTER__SHARD_COUNT": self.shards}

    def open(self) -> Clients:
        self.start_database_and_balancer()
        self.start_units(*MACHINES[:3])
        self.await_balance(3)
        return Clients(self, self.front)

    def start_units(self, *machines: str) -> None:
        application = tuple(example(self.language, "document"))
        units = [self.start(it, application, "--key", "path:/documents/{key}", name=self.name) for it in machines]
        self.await_rotation(*units)

    def replace(self, old: Unit) -> int:
        """One step of a rollout. Returns the exit code of the old unit."""
        self.start_units(next(it for it in MACHINES if it not in self.units))
        old.signal(signal.SIGTERM)
        return old.exit_code()

    def create(self) -> str:
        return create_document(self.front)

    def create_beside(self, key: str) -> str:
        """Another document of the same shard, which so has the same owner."""
        while self.shard_of(other := self.create()) != self.shard_of(key):
            pass
        return other

    def owner_of(self, key: str) -> str:
        return wait_for(f"an owner of {key}", lambda: self.owners()[self.shard_of(key)], POLL_S)

    def create_on_each_unit(self) -> list[str]:
        keys = {}
        while len(keys) < len(self.running()):
            key = self.create()
            keys[self.owner_of(key)] = key
        return list(keys.values())

    def kill_owners(self, *keys: str) -> None:
        """Kills the units that own these keys, and starts them again."""
        owners = {self.owner_of(it) for it in keys}
        applications = [self.units[machine].application() for machine in owners]
        for machine in owners:
            self.kill(machine)

        # An application with much memory keeps its port for a moment after its unit has gone.
        wait_for("the applications to end", lambda: all(it.has_ended() for it in applications))
        self.start_units(*owners)

    def count(self, table: str, key: str) -> int:
        return int(self.sql(f"SELECT count(*) FROM leasehold_objects.{table} WHERE key = '{key}'"))

    def stored_bytes(self, key: str) -> int:
        return int(self.sql(f"SELECT sum(length(value::text)) FROM leasehold_objects.entries WHERE key = '{key}'"))

    def peak_mib(self, key: str) -> int:
        """The most memory that the application has ever had, in the unit that owns this key."""
        status = Path(f"/proc/{self.units[self.owner_of(key)].application().pid}/status").read_text()
        return int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) // 1024


class Auction(Cluster):
    """The example `auction` under `dev`."""

    def environment(self) -> dict[str, str]:
        # In another XDG_RUNTIME_DIR, `dev kill` would also find the `dev` of somebody else.
        return {"XDG_RUNTIME_DIR": str(self.folder), "TMPDIR": str(self.folder)}

    def open(self) -> Clients:
        port = free_port()
        words = ["dev", "--port", port, "--key", "path:/lots/{key}", "--", *example("rust", "auction", self.bin)]
        dev = Child(self, "dev", [self.bin / "shard-manager", *words])
        wait_for("the banner", lambda: dev.must_run() or "Ctrl-C" in dev.log.read_text(), POLL_S)
        self.manager_grpc = re.findall(r"manager +gRPC ([\d.:]+)", dev.log.read_text())[0]
        return Clients(self, f"127.0.0.1:{port}")

    def kill_owner(self, key: str) -> None:
        owner = self.report("shards")[self.report("explain", key)["shard"]]["owner"]
        executor = re.findall(r"executor-\d+", owner)[0]
        variables = (f"{name}={it}" for name, it in self.environment().items())
        commands.run("env", *variables, self.bin / "shard-manager", "dev", "kill", executor)
