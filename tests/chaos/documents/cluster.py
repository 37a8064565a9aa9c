"""The clusters of `make demo-live`, and their clients."""

import re
import signal
from pathlib import Path
from typing import Any

from chaos.up.cluster import MACHINES, Shop
from testbed import calls, commands
from testbed.checks import Failed, expect
from testbed.clusters.base import Cluster
from testbed.clusters.units import POLL_S, Unit, Variables
from testbed.paths import NODE, ROOT, example
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import poll, wait_for

CLIENTS = Path(__file__).resolve().with_name("clients.mjs")


class Clients:
    """The process that has all editors and tabs."""

    def __init__(self, cluster: Cluster, service: str) -> None:
        port = free_port()
        self.address = f"127.0.0.1:{port}"
        process = Child(cluster, "clients", ["env", "-C", ROOT, NODE, CLIENTS, port, service])
        wait_for("the clients", lambda: process.must_run() or calls.passes(self.address, "/"), POLL_S)

    def editor(self, name: str, key: str) -> "Client":
        """A stock client that has got the document."""
        editor = Client(self, name)
        editor.do("openEditor", key)
        editor.await_sync()
        return editor

    def tab(self, name: str, path: str) -> "Client":
        tab = Client(self, name)
        tab.do("openTab", path)
        return tab


class Client:
    """An editor or a tab of clients.mjs, which has the actions."""

    def __init__(self, clients: Clients, name: str) -> None:
        self.clients = clients
        self.name = name

    def do(self, action: str, *arguments: object) -> Any:
        answer = calls.call(self.clients.address, f"POST /{action}", [self.name, *arguments])
        expect(answer.status == 200, f"{self.name} failed to {action}: {answer.text}")
        return answer.value

    def status(self, field: str) -> Any:
        return self.do("status")[field]

    def await_sync(self) -> None:
        wait_for(f"{self.name} to get the document", lambda: self.status("synced"), POLL_S)

    def await_text_of(self, other: "Client") -> None:
        digest = other.status("digest")
        wait_for(f"{self.name} to get the text of {other.name}", lambda: self.status("digest") == digest)

    def await_close(self) -> int:
        return wait_for(f"the socket of {self.name} to close", lambda: self.status("closes"), POLL_S)[0]

    def await_shown(self, selector: str, text: str) -> None:
        if not poll(lambda: self.do("read", selector) == text):
            raise Failed(f"waited in vain for {self.name} to show {text!r}; it shows {self.do('read', selector)!r}")


class Documents(Shop):
    """The example `document` on three units behind HAProxy."""

    def __init__(self, folder: str, binaries: str | Path) -> None:
        super().__init__(folder, binaries)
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
        application = tuple(example("node", "document"))
        units = [self.start(it, application, "--key", "path:/documents/{key}", name=self.name) for it in machines]
        self.await_rotation(*units)

    def replace(self, old: Unit) -> int:
        """One step of a rollout. Returns the exit code of the old unit."""
        self.start_units(next(it for it in MACHINES if it not in self.units))
        old.signal(signal.SIGTERM)
        return old.exit_code()

    def create(self) -> str:
        answer = calls.call(self.front, "POST /documents")
        expect(answer.status == 303, f"no document was created: {answer.status} {answer.text}")
        return answer.headers["Location"].removeprefix("/documents/")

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
        for machine in owners:
            self.kill(machine)
        self.start_units(*owners)

    def count(self, table: str, key: str) -> int:
        return int(self.sql(f"SELECT count(*) FROM leasehold_objects.{table} WHERE key = '{key}'"))

    def appends(self, key: str) -> int:
        """How many entries the document's log has ever got."""
        return int(self.sql(f"SELECT max(number) FROM leasehold_objects.entries WHERE key = '{key}'"))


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
