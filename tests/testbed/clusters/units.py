"""Units of `shard-manager up`: on loopback, or each on a machine of its own."""

import contextlib
import hmac
import itertools
import json
import os
import re
import secrets
import signal
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Self

from testbed import calls, commands
from testbed.checks import Failed
from testbed.clusters.base import Cluster
from testbed.network import CONTROL, Network, inside
from testbed.paths import BIN
from testbed.ports import free_port
from testbed.processes import Child, Process, signal_each
from testbed.stores.postgres import PROGRAMS, psql
from testbed.waiting import poll, wait_for

# The defaults of `up`.
PUBLIC_PORT, CLUSTER_PORT, SHARDS = 8080, 7470, 1024
# The ports from --cluster-port on.
PARTS = ("manager_grpc", "manager_http", "application", "gateway_http")
POLL_S = 0.1
# The parts of the nonces in this process's proofs.
SENDER = secrets.token_hex(8)
NUMBERS = itertools.count()

# All that the health path says of a broken link. The log names the link.
CUT_OFF = "not ready: this unit steps aside, because it is cut off from other units or from the database; see its log"
# A value of `None` leaves a default of the harness out.
Variables = dict[str, object]


class Unit(Child):
    """One `up`. `host` is an IP address at which the test reaches it."""

    def __init__(
        self, units: "Units", name: str, words: Iterable[object], variables: Variables, binaries: Path | None = None
    ) -> None:
        given = {key: str(it) for key, it in variables.items() if it is not None}
        super().__init__(units, name, [(binaries or units.bin) / "shard-manager", "up", *words], given)
        self.variables, self.host = given, units.host(name)
        self.port = int(given.get("PORT") or PUBLIC_PORT)
        self.cluster_port = int(given.get("LEASEHOLD_CLUSTER_PORT") or CLUSTER_PORT)

    def at(self, port: int) -> str:
        return f"[{self.host}]:{port}" if ":" in self.host else f"{self.host}:{port}"

    @property
    def public(self) -> str:
        return self.at(self.port)

    def address(self, part: str) -> str:
        return self.at(self.cluster_port + PARTS.index(part))

    def proof(self, request: str) -> dict[str, str]:
        """The header with which its applications serve a request such as `GET /held` once, at their own ports."""
        files = Path(self.variables["TMPDIR"]).glob("leasehold-up-*/protection.json")
        newest = max(files, key=lambda it: it.stat().st_mtime, default=None)
        if newest is None:  # It is of 0.1.7.
            return {}

        key = json.loads(newest.read_text())["proof_keys"][0]
        method, target = request.split()
        path, _, query = target.partition("?")
        nonce = f"{SENDER}-{next(NUMBERS)}"
        # The second line is empty, because the request names no executor.
        mac = hmac.new(key.encode(), f"{nonce}\n\n{method}\n{path}\n{query}".encode(), "sha256")
        return {"Leasehold-Gateway-Proof": f"{nonce} {mac.hexdigest()} {path}"}

    def health(self) -> str:
        """What its health path says; empty if it does not answer."""
        with contextlib.suppress(*calls.BROKEN):
            request = f"GET {self.variables.get('LEASEHOLD_HEALTH_PATH', '/readyz')}"
            status, _, text = calls.call(calls.connect(self.public, timeout=calls.QUICK), request)
            assert (status == 200) == (text.strip() == "ready"), (status, text)
            return text.strip()
        return ""

    def is_ready(self) -> bool:
        return self.health() == "ready"

    def await_health(self, pattern: str) -> None:
        """Waits until what its health path says has a match."""
        if not poll(lambda: self.must_run() or re.search(pattern, self.health()), POLL_S):
            raise Failed(f"waited in vain for {self.name} to say {pattern!r}; it says {self.health()!r}")

    def await_ready(self) -> Self:
        self.await_health("^ready$")
        return self

    def leads(self) -> bool:
        return not self.has_ended() and calls.passes(self.address("manager_http"), "/leaderz")

    def output(self) -> str:
        """What it and its application have printed."""
        return self.log.read_text(errors="replace")

    def refusal(self, code: int) -> str:
        """Waits until it ends with this code, and returns its last error."""
        assert self.exit_code() == code, self.log_tail()
        return self.output()[self.output().rindex("error:") :]

    def await_output(self, words: str) -> None:
        wait_for(f"{self.name} to print {words!r}", lambda: words in self.output() or self.must_run(), POLL_S)

    def application(self) -> Process:
        """Waits for a child that is no holder. A unit adopts the holder of an application that has ended."""

        def find() -> Process | None:
            for pid in self.children():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has ended since.
                    if not Path(f"/proc/{pid}/exe").readlink().name.startswith("shard-"):
                        return self.group.adopt(pid)
            return None

        return wait_for(f"the application of {self.name}", find)


class Units(Cluster):
    """The units of one name. Each has a home and temporary files of its own."""

    def __init__(self, folder: str | Path, store: str = "", name: str = "shop", binaries: str | Path = BIN) -> None:
        super().__init__(folder, binaries, SHARDS)
        self.store, self.name = store, name
        self.units: dict[str, Unit] = {}

    def environment(self) -> dict[str, str]:
        return {"TMPDIR": str(self.folder)}

    def defaults(self, name: str) -> Variables:
        """The variables of a unit, unless the test gives others."""
        (home := self.folder / name).mkdir(exist_ok=True)
        return {"HOME": home, "TMPDIR": home}

    def up(self, name: str, *words: object, **variables: object) -> Unit:
        """Starts a unit, and does not wait for it."""
        self.units[name] = Unit(self, name, words, self.defaults(name) | variables)
        return self.units[name]

    def running(self) -> list[Unit]:
        return [it for it in self.units.values() if not it.has_ended()]

    def leader(self) -> Unit:
        return wait_for("a leader", lambda: next(filter(Unit.leads, self.running()), None), POLL_S)

    def run(self, *words: object) -> subprocess.CompletedProcess[str]:
        return self.attempt("shard-manager", *words, "--store", self.store, "--name", self.name)

    def tokens(self) -> dict[str, str]:
        return json.loads(self.admin("tokens", "--json"))

    def assignments(self) -> list[dict[str, Any]]:
        """Each shard, with its owner's address and its epoch."""
        return json.loads(self.admin("shards", "--json"))

    def await_balance(self, executors: int) -> None:
        wait_for(f"{executors} executors to share all shards", lambda: self.settled(executors), 5 * POLL_S)

    def await_grouping(self, partitions: int, pairs: int) -> None:
        """Waits until there are at most so many pairs of executor and partition."""

        def is_grouped() -> bool:
            return len({(it["address"], it["shard"] % partitions) for it in self.assignments()}) <= pairs

        wait_for("the shards of each partition to be together", is_grouped, 10 * POLL_S, 180)
        self.await_balance(len(self.running()))

    def await_start(self, *units: Unit) -> None:
        """Waits until these are ready, and each running unit has its share."""
        for unit in units:
            unit.await_ready()
        self.await_balance(len(self.running()))

    def sql(self, statements: str) -> str:
        return psql([PROGRAMS / "psql", self.store], statements)

    def print_logs(self, tail: int) -> None:
        for log in sorted(self.folder.glob("*.log")):
            print(log, *log.read_text(errors="replace").splitlines()[-tail:], sep="\n  ")


class LocalUnits(Units):
    """All on loopback, with free ports and few shards. Everything is set by variables."""

    def __init__(self, folder: str | Path, store: str, name: str = "shop", shards: int = 16) -> None:
        super().__init__(folder, store, name)
        self.shards = shards

    def defaults(self, name: str) -> Variables:
        return super().defaults(name) | {
            "LEASEHOLD_NAME": self.name,
            "LEASEHOLD_STORE": self.store,
            "LEASEHOLD_ADDRESS": "127.0.0.1",
            "LEASEHOLD_CLUSTER_PORT": free_port(len(PARTS)),
            "PORT": free_port(),
            "LEASEHOLD__CLUSTER__SHARD_COUNT": self.shards,
            "LEASEHOLD__REBALANCE__SETTLE": "0s",
        }


class NetworkUnits(Units):
    """Each machine has a network namespace, and the calling thread enters another. A unit has its machine's name."""

    def __init__(self, folder: str | Path, machines: Iterable[str], binaries: str | Path = BIN) -> None:
        if os.geteuid():
            raise Failed("network namespaces need root")
        super().__init__(folder, binaries=binaries)
        self.missed: list[str] = []  # why a fault was none, in words
        self.network = Network.of((*machines, CONTROL))(self.missed)
        self.resources.callback(self.network.end)
        self.resources.enter_context(inside(self.network.namespace(CONTROL)))

    def host(self, name: str) -> str:
        return self.network.address(name if name in self.network.hosts else CONTROL)

    def on_host(self, name: str | None) -> list[str]:
        return self.network.on_host(name)

    def pids_on(self, name: str) -> list[int]:
        return list(map(int, commands.run("ip", "netns", "pids", self.network.namespace(name)).split()))

    def signal_machine(self, name: str, number: int) -> None:
        signal_each(self.pids_on(name), number)

    def kill(self, name: str) -> float:
        """Kills all that runs there. It is stopped first, so that no process reports the end of another."""
        at = time.monotonic()
        for number in (signal.SIGSTOP, signal.SIGKILL):
            self.signal_machine(name, number)
        self.processes[name].exit_code()
        return at

    def end(self) -> None:
        try:
            for name in self.units:
                self.kill(name)
        finally:
            super().end()
