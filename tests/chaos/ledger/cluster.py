"""The ledger's machines, and the platform that starts, stops and restarts its units. Several threads may use it."""

import collections
import contextlib
import signal
import threading
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from chaos.ledger.database import SERVERS, Database
from chaos.ledger.release import Release
from chaos.up.cluster import MACHINES, Site
from chaos.up.trial import KILLED_AFTER_S
from testbed.checks import expect
from testbed.clusters.units import POLL_S, Unit
from testbed.paths import NODE, PYTHON
from testbed.sidecar import start_sidecar
from testbed.waiting import wait_for

LAPTOP, STAGING, STAGING_DATABASE = "laptop", "staging", "staging-postgres"
SHARDS, RESTART_S = 64, 1
EXIT_ON_PASSWORD, THREE_COPIES = {"LEASEHOLD_EXIT_ON_REFUSED_PASSWORD": "true"}, {"LEASEHOLD_COPIES": "3"}
ROLES = {
    "shard-manager": "unit",
    "shard-executor": "holder",
    PYTHON.resolve().name: "python",
    NODE.resolve().name: "node",
}


@dataclass(eq=False)
class Slot:
    """One of the units that the platform keeps running. Whoever stops or starts it holds the lock."""

    style: str
    release: Release
    settings: dict[str, str]
    unit: Unit = field(init=False)
    lock: threading.RLock = field(default_factory=threading.RLock)


class Ledger(Site):
    def __init__(self, folder: str, release: Release, machines: Sequence[str] = MACHINES) -> None:
        super().__init__(folder, release.bin, *SERVERS, LAPTOP, STAGING, STAGING_DATABASE, machines=machines)
        self.release, self.database = release, Database(self)
        self.name, self.shards = "ledger", SHARDS
        self.store = f"{self.database.url}?passfile={self.database.passfile}"
        self.defects = self.folder / "defects"
        self.slots: list[Slot] = []
        self.peers: tuple[str, ...] = ()
        # With a mode, each unit that starts gets a sidecar.
        self.sidecar_mode: str | None = None
        self.free_machines = collections.deque(machines)
        # Each end of a unit that the manual does not allow.
        self.bad_exits: list[str] = []
        self.closing = threading.Event()

    def open(self, slots: list[Slot], peers: bool) -> None:
        self.defects.mkdir()
        self.database.start()
        self.start_balancer()
        if peers:
            self.peers = ("--peers", ",".join(map(self.host, MACHINES[: len(slots)])))
        for slot in slots:
            self.start(slot, self.free_machines.popleft())
        self.slots = slots

    def launch(self, machine: str, *words: object, binaries: Path | None = None, **variables: object) -> Unit:
        """Starts a unit, and waits until it handles SIGTERM."""
        expect(not self.closing.is_set(), "the run is over")
        if self.sidecar_mode:
            start_sidecar(self, machine, self.sidecar_mode)

        defaults = self.defaults(machine) | {
            "LEASEHOLD_NAME": self.name,
            "LEASEHOLD_STORE": self.store,
            "LEASEHOLD_KEY": "path:/blocks/{key}",
            "LEASEHOLD__CLUSTER__SHARD_COUNT": self.shards,
            "DEFECTS": self.defects,
        }
        unit = self.units[machine] = Unit(self, machine, words, defaults | variables, binaries)

        def handles_sigterm() -> bool:
            return bool(int(proc_status(unit.pid)["SigCgt"], 16) >> (signal.SIGTERM - 1) & 1)

        wait_for(f"{machine} to start", lambda: unit.has_ended() or handles_sigterm(), POLL_S)
        return unit

    def start(self, slot: Slot, machine: str | None = None) -> None:
        """By default where it was. A unit that exits for a refused password gets that in a variable, not in a file."""
        words, variables = (*self.peers, "--", *slot.release.command(slot.style)), dict(slot.settings)
        if slot.settings == EXIT_ON_PASSWORD:
            variables |= {"LEASEHOLD_STORE": self.database.url, "PGPASSWORD": self.database.password}
        slot.unit = self.launch(machine or slot.unit.name, *words, binaries=slot.release.bin, **variables)

    def add(self, style: str, **settings: str) -> Slot:
        self.start(slot := Slot(style, self.release, settings), self.free_machines.popleft())
        self.slots = [*self.slots, slot]
        return slot

    def remove(self, *slots: Slot) -> None:
        self.slots = [it for it in self.slots if it not in slots]
        self.terminate(*(it.unit for it in slots))

    def terminate(self, *units: Unit) -> None:
        """SIGTERM, and later SIGKILL for all that is left."""
        running = [it for it in units if not it.has_ended()]
        for unit in running:
            unit.signal(signal.SIGTERM)
        for unit in running:
            if not unit.has_ended(within=KILLED_AFTER_S):
                self.bad_exits.append(f"{unit.log} ran on for {KILLED_AFTER_S} s after SIGTERM")
            elif unit.exit_code() != 0:
                self.note_exit(unit)
        for unit in units:
            self.kill(unit.name)

    def note_exit(self, unit: Unit) -> None:
        """A unit may give up on a database that is away, or that refuses its password."""
        code = unit.exit_code()
        if code != 75 and not (code == 78 and "password" in unit.log_tail()):
            self.bad_exits.append(f"{unit.log} ended with {code}")

    def supervise(self) -> None:
        """Restarts each unit that has ended by itself, until the run is over."""
        while not self.closing.wait(RESTART_S):
            for slot in self.slots:
                if slot.lock.acquire(blocking=False):
                    try:
                        if slot.unit.has_ended():
                            self.note_exit(slot.unit)
                            self.kill(slot.unit.name)
                            self.start(slot)
                    finally:
                        slot.lock.release()

    @contextlib.contextmanager
    def guest(self, *words: object, **variables: object) -> Iterator[Unit]:
        """A further unit behind HAProxy, which nobody restarts."""
        unit = self.launch(self.free_machines.popleft(), *self.peers, *words, **variables)
        yield unit
        self.terminate(unit)
        self.free_machines.append(unit.name)

    def is_rolled_back(self) -> bool:
        return any(it.release != self.release for it in self.slots)

    def leading_slot(self) -> Slot:
        """The first, if none leads."""
        return next((it for it in self.slots if it.unit.leads()), self.slots[0])

    def machines(self, first: Unit) -> list[str]:
        return sorted((it.unit.name for it in self.slots), key=lambda it: it != first.name)

    def key_of_each_shard(self) -> list[str]:
        return list({self.shard_of(key := f"probe-{number}"): key for number in range(20 * self.shards)}.values())

    def roles(self, unit: Unit) -> dict[int, str]:
        """What each process on its machine is, by its id."""
        found = {}
        for pid in self.pids_on(unit.name):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has ended since.
                found[pid] = ROLES.get(Path(f"/proc/{pid}/exe").readlink().name, "other")
        return found

    def applications(self, unit: Unit) -> list[int]:
        return sorted(pid for pid, role in self.roles(unit).items() if role in ("python", "node"))

    def printed(self, words: str) -> int:
        """How often all units have printed this, also those that have ended."""
        return sum(it.output().count(words) for it in self.started if isinstance(it, Unit))

    def shards_on(self, machine: str) -> list[object]:
        return [it for it in self.assignments() if (it["address"] or "").startswith(f"{self.host(machine)}:")]


def proc_status(pid: int) -> dict[str, str]:
    return dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
