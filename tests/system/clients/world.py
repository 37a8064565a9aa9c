"""The processes of one test: a manager, applications in either language, sidecar holders and a gateway."""

import json
import os
import sys
from pathlib import Path
from typing import Any

from testbed.clusters.local import LONG, LocalCluster, T
from testbed.paths import NODE
from testbed.relay import Address, Relay
from testbed.scripted import App

HERE = Path(__file__).resolve().parent
COMMANDS = {"python": [sys.executable, "-B", HERE / "app.py"], "node": [NODE, HERE / "app.mjs"]}
# The portable fallbacks do not know the boot, so an identity file proves nothing and a successor waits for the lease.
PORTABLE = os.environ.get("LEASEHOLD_PLATFORM") == "portable"
SUCCESSOR_LEASE = T if PORTABLE else LONG


class World(LocalCluster):
    """Its applications are in `language`, unless a test says otherwise."""

    def __init__(self, folder: Path, language: str) -> None:
        super().__init__(folder)
        self.language = language

    def relay(self, listen: Address, target: Address) -> Relay:
        relay = Relay(listen, target)
        self.resources.callback(relay.stop)
        return relay

    def relay_to(self, path: str) -> tuple[Relay, str]:
        return self.relay(f"{path}.relay", path), f"{path}.relay"

    def manager_socket(self) -> tuple[str, int]:
        host, port = self.manager_grpc.split(":")
        return host, int(port)

    def relay_to_manager(self) -> tuple[Relay, str]:
        relay = self.relay(("127.0.0.1", 0), self.manager_socket())
        return relay, f"127.0.0.1:{relay.listener.getsockname()[1]}"

    def launch(self, name: str, script: dict[str, Any] | None = None, **options: Any) -> App:
        """Starts an application. `options` are those of Python's `join`, and `None` leaves one at its default.

        `language`, `managers` and `env` are for the process. app.py describes the script.
        """
        command, env = COMMANDS[options.pop("language", self.language)], options.pop("env", None)
        plan = {"managers": options.pop("managers", self.manager_grpc), "journal": str(self.journal.path)}
        options = {"name": name, "grace": LONG, "stall_timeout": LONG, "service": "conformance"} | options
        plan |= {"script": script or {}, "options": {key: it for key, it in options.items() if it is not None}}
        return App(self, name, [*command, json.dumps(plan)], env)

    def start(self, name: str, script: dict[str, Any] | None = None, **options: Any) -> App:
        """The same, and waits until it has joined."""
        app = self.launch(name, script, **options)
        app.logs("joined")
        return app

    def two(self, script: dict[str, Any] | None = None, **options: Any) -> tuple[App, App]:
        """h1 with these options, and h2, with equal shares. h1 has the odd shard."""
        h1 = self.start("h1", script, **options)
        h1.holds(self.shards)
        h2 = self.start("h2", script)
        h2.holds(self.shards // 2)
        h1.holds(self.shards - self.shards // 2)
        return h1, h2
