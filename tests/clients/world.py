"""The processes of one test: a manager, applications in either language, sidecar holders and a gateway."""

import contextlib
import http.client
import itertools
import json
import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from journal import Event, Journal
from relay import Relay

HERE = Path(__file__).resolve().parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target"))
BIN = Path(os.environ.get("BIN") or TARGET / "debug").resolve()
NODE = HERE.parents[1] / "target/node/bin/node"
COMMANDS = {"python": [sys.executable, "-B", HERE / "app.py"], "node": [NODE, HERE / "app.mjs"]}
# The bound of each wait, in seconds.
PATIENCE = float(os.environ.get("PATIENCE", "60"))
POLL = 0.005
# Far beyond PATIENCE: what happens in a test with such a lease, grace or stall timeout did not wait for it.
LONG = 600.0
# The lease and the grace of the failure cases.
T, G = 3.0, 1.0
# The portable fallbacks do not know the boot, so an identity file proves nothing and a successor waits for the lease.
PORTABLE = os.environ.get("LEASEHOLD_PLATFORM") == "portable"
SUCCESSOR_LEASE = T if PORTABLE else LONG

Answer = TypeVar("Answer")


def wait_for(what: str, ask: Callable[[], Answer], pause: float = POLL) -> Answer:
    """The first true answer."""
    deadline = time.monotonic() + PATIENCE
    while not (answer := ask()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(pause)
    return answer


def request(address: str, path: str, **headers: str) -> tuple[int, http.client.HTTPMessage, str]:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as connection:
        connection.request("GET", path, headers={name.replace("_", "-"): it for name, it in headers.items()})
        response = connection.getresponse()
        return response.status, response.headers, response.read().decode()


class Process:
    """A process by its pidfd, so that a signal never reaches a later one with the same id."""

    def __init__(self, pid: int) -> None:
        self.pid, self.fd = pid, os.pidfd_open(pid)

    def signal(self, number: int) -> None:
        signal.pidfd_send_signal(self.fd, number)

    def has_ended(self) -> bool:
        return bool(select.select([self.fd], [], [], 0)[0])

    def freeze(self) -> float:
        """Returns the time once every thread has stopped."""
        self.signal(signal.SIGSTOP)
        threads = Path(f"/proc/{self.pid}/task")
        wait_for("the stop", lambda: all(") T " in it.read_text() for it in threads.glob("*/stat")))
        return time.monotonic()

    def thaw(self) -> None:
        self.signal(signal.SIGCONT)

    def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            self.signal(signal.SIGKILL)
        wait_for(f"the end of process {self.pid}", self.has_ended)

    def children(self) -> list[int]:
        found = []
        for file in Path(f"/proc/{self.pid}/task").glob("*/children"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                found += map(int, file.read_text().split())
        return found


class Child(Process):
    """A process that the test started."""

    def __init__(self, world: "World", name: str, command: list[Any], env: dict[str, str] | None = None) -> None:
        self.world, self.name, self.log = world, name, world.folder / f"{len(world.processes)}-{name}.log"
        env = (
            os.environ | {"LEASEHOLD_EXECUTOR": str(BIN / "shard-executor"), "TMPDIR": str(world.folder)} | (env or {})
        )
        with self.log.open("wb") as log:
            self.popen = subprocess.Popen(
                command,
                cwd=world.folder,
                env=env,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        super().__init__(self.popen.pid)
        world.processes.append(self)

    def kill(self) -> None:
        self.world.killed.setdefault(self.pid, time.monotonic())
        super().kill()

    def kill_group(self) -> None:
        self.world.killed[self.pid] = time.monotonic()
        os.killpg(self.pid, signal.SIGKILL)

    def exit_code(self) -> int:
        return self.popen.wait(PATIENCE)


class App(Child):
    """app.py or app.mjs. It reads commands from its standard input, and answers in the journal."""

    def events(self, *names: str, **fields: Any) -> list[Event]:
        return self.world.journal.all(*names, pid=self.pid, **fields)

    def logs(self, name: str, count: int = 1, **fields: Any) -> Event:
        """Waits for so many such events, and returns the last of them."""

        def found() -> list[Event]:
            ended, events = self.has_ended(), self.events(name, **fields)[count - 1 :]
            assert events or not ended, f"{self.name} ended before it logged {name} {fields}"
            return events

        return wait_for(f"{self.name} to log {count} x {name} {fields}", found)[0]

    def send(self, command: str, **arguments: object) -> int:
        number = next(self.world.numbers)
        os.write(self.popen.stdin.fileno(), json.dumps({"id": number, "do": command, **arguments}).encode() + b"\n")
        return number

    def reply(self, number: int) -> Any:
        reply = self.logs("reply", id=number)
        assert not reply.why, f"a command failed in {self.name}: {reply.why}"
        return reply.value

    def ask(self, command: str, **arguments: object) -> Any:
        return self.reply(self.send(command, **arguments))

    def held(self) -> dict[int, int]:
        """Shard to epoch."""
        return dict(sorted(self.ask("held")))

    def holds(self, count: int) -> dict[int, int]:
        what = f"{self.name} to hold {count} shards"
        return wait_for(what, lambda: [held] if len(held := self.held()) == count else [])[0]

    @property
    def address(self) -> str:
        return self.logs("joined").value

    def holder(self) -> Process:
        """The holder that the package has started and that runs now."""

        def find() -> Process | None:
            for pid in self.children():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    if b"\0hold\0" in Path(f"/proc/{pid}/cmdline").read_bytes():
                        return self.world.adopt(pid)
            return None

        return wait_for(f"the holder of {self.name}", find)


class World:
    """`end` kills all that it has started."""

    def __init__(self, folder: Path, language: str) -> None:
        self.folder, self.language = folder, language
        self.processes: list[Process] = []
        self.relays: list[Relay] = []
        self.killed: dict[int, float] = {}
        self.numbers = itertools.count()
        self.journal = Journal(folder / "journal")
        self.journal.path.touch()
        self.manager = self.manager_http = ""
        self.shards = 0

    def serve(self, name: str, binary: str, command: str, *settings: str) -> tuple[str, str]:
        """Starts a server, and returns its gRPC and HTTP addresses."""
        sets = [f"--set={it}" for it in ("listen.grpc=127.0.0.1:0", "listen.http=127.0.0.1:0", *settings)]
        child = Child(self, name, [BIN / binary, command, "--log-format=json", *sets])

        def serving() -> dict[str, str] | None:
            assert not child.has_ended(), child.log.read_text()
            lines = map(json.loads, child.log.read_text().split("\n")[:-1])
            return next((line for line in lines if "grpc" in line and "http" in line), None)

        said = wait_for(f"{name} to serve", serving)
        return said["grpc"], said["http"]

    def cluster(self, shards: int, *settings: str, lease: float = LONG) -> None:
        times = (f"lease.duration={lease:g}s", f"lease.call_deadline_floor={min(lease / 6, 10):g}s")
        basics = ("store.url=memory:", f"cluster.shard_count={shards}", "rebalance.settle=0s")
        self.manager, self.manager_http = self.serve("manager", "shard-manager", "serve", *basics, *times, *settings)
        self.shards = shards

    def gateway(self, *others: str, key: str = "path:/keys/{key}") -> str:
        settings = (f"route.managers={self.manager}", "route.forward=http", f"route.key={key}", *others)
        return self.serve("gateway", "shard-executor", "route", *settings)[1]

    def sidecar(self) -> tuple[Child, str]:
        """A holder and its socket, which is the same each time."""
        path = str(self.folder / "sidecar.sock")
        holder = Child(self, "sidecar", [BIN / "shard-executor", "hold", "--socket", path])
        wait_for("the sidecar's socket", lambda: os.path.exists(path))
        return holder, path

    def relay_to(self, path: str) -> tuple[Relay, str]:
        self.relays.append(Relay(f"{path}.relay", path))
        return self.relays[-1], f"{path}.relay"

    def manager_socket(self) -> tuple[str, int]:
        host, port = self.manager.split(":")
        return host, int(port)

    def relay_to_manager(self) -> tuple[Relay, str]:
        self.relays.append(Relay(("127.0.0.1", 0), self.manager_socket()))
        return self.relays[-1], f"127.0.0.1:{self.relays[-1].listener.getsockname()[1]}"

    def launch(self, name: str, script: dict[str, Any] | None = None, **options: Any) -> App:
        """Starts an application. `options` are those of Python's `join`, and `None` leaves one at its default.

        `language`, `managers` and `env` are for the process. app.py describes the script.
        """
        command, env = COMMANDS[options.pop("language", self.language)], options.pop("env", None)
        plan = {"managers": options.pop("managers", self.manager), "journal": str(self.journal.path)}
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

    def adopt(self, pid: int) -> Process:
        """A process that an application has started."""
        self.processes.append(Process(pid))
        return self.processes[-1]

    def run(self, *words: object) -> subprocess.CompletedProcess[str]:
        command = [BIN / "shard-manager", *map(str, words), "--manager", self.manager, "--timeout", f"{PATIENCE:g}s"]
        return subprocess.run(command, capture_output=True, text=True, timeout=2 * PATIENCE, check=False)

    def admin(self, *words: object) -> str:
        done = self.run(*words)
        assert done.returncode == 0, done
        return done.stdout

    def move_all(self, source: App, target: App) -> None:
        self.admin("drain", source.name)
        self.admin("undrain", target.name)

    def says(self, text: str, *words: object) -> subprocess.CompletedProcess[str]:
        """Waits until a command prints this text."""
        return wait_for(f"{words} to say {text!r}", lambda: text in (done := self.run(*words)).stdout and done, 0.05)

    def get(self, path: str) -> Any:
        return json.loads(request(self.manager_http, path)[2])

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

    def end(self) -> None:
        # The loop also reaches the processes that it adopts.
        for process in self.processes:
            for pid in [] if process.has_ended() else process.children():
                with contextlib.suppress(ProcessLookupError):
                    self.adopt(pid)
            process.kill()
            if isinstance(process, Child):
                process.popen.communicate()
            os.close(process.fd)
        for relay in self.relays:
            relay.stop()


def unused_address() -> tuple[socket.socket, str]:
    """An address that refuses connections for as long as the socket is open."""
    reserved = socket.socket()
    reserved.bind(("127.0.0.1", 0))
    return reserved, f"127.0.0.1:{reserved.getsockname()[1]}"
