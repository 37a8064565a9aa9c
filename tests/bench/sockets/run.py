"""What many WebSockets cost three units: memory, and the clients' gaps in a rollout and after a kill.

Prints one JSON line for each step. The units have the default settings. The exit code is 1 if a client stays unserved.
"""

import json
import re
import resource
import statistics
import tempfile
import time
from collections import Counter
from pathlib import Path

from testbed.calls import call, passes
from testbed.clusters.units import PARTS, SHARDS, LocalUnits, Unit
from testbed.paths import NODE
from testbed.ports import free_port
from testbed.processes import Child, descendants
from testbed.script import arguments, exit_on_signals
from testbed.stores.postgres import postgres_server, postgres_url
from testbed.waiting import wait_for

HERE = Path(__file__).resolve().parent
UNITS = ("a", "b", "c")
ROOM_SIZE = 10
CLIENT_PROCESSES = 2
# In seconds: how long a step may take, how often it is checked, and how long a process needs to reach its idle size.
STEP_PATIENCE = 300
POLL = 0.5
SETTLE = 3


class Service:
    """The units. Each keeps its ports when it restarts."""

    def __init__(self, units: LocalUnits) -> None:
        self.units = units
        self.ports = {name: {"PORT": free_port(), "LEASEHOLD_CLUSTER_PORT": free_port(len(PARTS))} for name in UNITS}

    def start(self, name: str) -> Unit:
        command = ("--key", "path:/rooms/{key}", "--", NODE, HERE / "rooms.mjs")
        return self.units.up(name, *command, **self.ports[name], LEASEHOLD__REBALANCE__SETTLE=None)

    def roll_out(self) -> None:
        for name in UNITS:
            self.units.stop(name)
            self.start(name).await_ready()

    def kill_and_restart(self, name: str) -> None:
        self.units.kill_with_children(self.units.units[name])
        self.start(name).await_ready()

    def memory_kib(self) -> Counter[str]:
        """The resident memory that no file backs, by program."""
        memory: Counter[str] = Counter()
        for unit in self.units.running():
            for pid in (unit.pid, *descendants(unit.pid)):
                fields = dict(re.findall(r"(?m)^(\w+):\s+(\S+)", Path(f"/proc/{pid}/status").read_text()))
                memory[Path(f"/proc/{pid}/exe").readlink().name] += int(fields["RssAnon"])
        return memory


class Clients:
    """The processes of clients.mjs."""

    def __init__(self, units: LocalUnits, sockets: int) -> None:
        self.units = units
        self.sockets = sockets
        self.processes: dict[str, Child] = {}

        for number in range(CLIENT_PROCESSES):
            port = free_port()
            plan = {
                "port": port,
                "units": [it.public for it in units.running()],
                "first": sockets * number // CLIENT_PROCESSES,
                "end": sockets * (number + 1) // CLIENT_PROCESSES,
                "room_size": ROOM_SIZE,
            }
            address = f"127.0.0.1:{port}"
            self.processes[address] = Child(units, f"clients-{number}", [NODE, HERE / "clients.mjs", json.dumps(plan)])
            wait_for("the clients to start", lambda address=address: passes(address, "/served"))

    def are_served(self) -> bool:
        for process in self.processes.values():
            process.must_run()
        return sum(call(it, "GET /served").value for it in self.processes) == self.sockets

    def finish_step(self, step: str) -> None:
        """Waits until the shards have stopped moving and every client is served. Prints what the clients have seen."""
        wait_for("every client to be served", lambda: self.units.settled(len(UNITS)) and self.are_served(), POLL, STEP_PATIENCE)

        reports = [call(it, "POST /report").value for it in self.processes]
        gaps = [gap / 1000 for it in reports for gap in it["gaps_ms"]]
        show(
            step=step,
            reconnections_per_client=round(sum(it["reconnections"] for it in reports) / self.sockets, 2),
            median_gap_s=round(statistics.median(gaps), 1),
            longest_gap_s=round(max(gaps), 1),
            failed_attempts=Counter(cause for it in reports for cause in it["failures"]),
        )


def show(**figures: object) -> None:
    print(json.dumps(figures), flush=True)


def measure(units: LocalUnits, sockets: int) -> None:
    service = Service(units)
    units.await_start(*map(service.start, UNITS))
    time.sleep(SETTLE)
    without_sockets = service.memory_kib()

    clients = Clients(units, sockets)
    clients.finish_step("arrival")
    growth = service.memory_kib()
    growth.subtract(without_sockets)
    by_program = {program: round(kib / sockets, 1) for program, kib in growth.items()}
    show(step="memory", kib_per_socket=round(growth.total() / sockets, 1), by_program=by_program)

    service.roll_out()
    clients.finish_step("rollout")

    service.kill_and_restart("b")
    clients.finish_step("kill")


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("sockets", type=int, help="how many clients there are")
    options = parser.parse_args()
    exit_on_signals()

    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    show(sockets=options.sockets, open_files=most_files)
    with (
        postgres_server() as server,
        tempfile.TemporaryDirectory(prefix="leasehold-") as folder,
        LocalUnits(folder, postgres_url(server.port, server.create_database()), shards=SHARDS) as units,
    ):
        units.bin = Path(options.bin).resolve()
        try:
            measure(units, options.sockets)
        except Exception:
            units.print_logs(25)
            raise


if __name__ == "__main__":
    main()
