"""Units with their clients, and the checks of what those have heard."""

import collections
import itertools
import json
import random
import re
from functools import partial
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from chaos.live.clients import Editor, Listener, Room, run_clients
from testbed.checks import expect
from testbed.clusters.units import LocalUnits, Unit
from testbed.stores.postgres import PostgresServer, postgres_url
from testbed.stores.postgres_relay import Fault, Mode, PostgresRelay
from testbed.unsteady import in_background
from testbed.waiting import PATIENCE, poll, wait_for
from testbed.workloads.live_rooms import RETURN_CODES, Entry, Instance, application, late_saves, unstored

# Each shard has one room.
SHARDS = 6
FLAGS = ("--bind=127.0.0.1", "--key=path:/rooms/{key}", "--set=lease.duration=6s")
# Each room stores so many edits between two faults.
CALM = 5
POLL_S = 0.1
# How often a fault or an act is tried until it has its effect.
TRIES = 3
LOGS = """SELECT coalesce(json_agg(json_build_array(key, value) ORDER BY key, number), '[]')
    FROM leasehold_objects.entries WHERE kind = 'room'"""

HEARD_EARLY = "entries that a client heard before they were stored"
LOST = "entries that a client heard, and that are not stored in the end"


class Commit(NamedTuple):
    """The commit of a save, which the relay has caught."""

    fault: Fault
    entries: list[Entry]

    @property
    def instance(self) -> Instance:
        return self.entries[0].instance


def room_in(shard: int) -> Room:
    keys = (f"room-{number}" for number in itertools.count())
    return Room(next(key for key in keys if xxh3_64_intdigest(key.encode()) % SHARDS == shard), shard)


class Trial:
    """All units reach PostgreSQL through one relay. The checks read it directly."""

    def __init__(self, units: LocalUnits, language: str, seed: int, **variables: object) -> None:
        self.units = units
        self.draw = random.Random(f"{language} {seed}")
        self.command = (*FLAGS, *application(language, units.bin))
        self.variables = variables
        self.rooms = [room_in(shard) for shard in range(SHARDS)]
        self.clients: list[Listener] = []
        self.heard_early: set[tuple[int, Entry]] = set()
        # Where clients connect.
        self.addresses: list[str] = []

        self.server = PostgresServer(units, "fsync=off")
        self.server.start()
        self.relay = PostgresRelay(self.server.port)
        units.resources.callback(self.relay.close)
        units.store = postgres_url(self.relay.port)

    def start(self, units: int) -> None:
        for _ in range(units):
            self.add_unit()
        self.await_units()

        for room in self.rooms:
            for role, name in ((Editor, "ann"), (Editor, "bob"), (Listener, "cat")):
                client = role(room, name, lambda: self.addresses, random.Random(self.draw.random()))
                self.clients.append(client)
        self.units.shutdowns.enter_context(in_background(partial(run_clients, self.clients)))
        self.await_calm()

    def add_unit(self) -> Unit:
        name = f"u{len(self.units.units)}"
        return self.units.up(name, *self.command, UNIT=name, **self.variables)

    def unit_of(self, instance: Instance) -> Unit:
        return self.units.units[instance.unit]

    def await_units(self) -> None:
        """Waits until the running units share the shards, and sends new sockets to them."""
        self.units.await_start(*self.units.running())
        self.addresses = [unit.public for unit in self.units.running()]

    def await_calm(self) -> None:
        """Waits until each room takes edits again, and all its clients are connected."""
        goals = {room.key: len(room.entries) + CALM for room in self.rooms}
        wait_for("edits in every room", lambda: all(len(it.entries) >= goals[it.key] for it in self.rooms), POLL_S)
        wait_for("every client to be connected", lambda: all(it.instance for it in self.clients), POLL_S)

    def await_successor(self, room: Room, former: Instance) -> Instance:
        wait_for(f"the successor of {former} in {room.key}", lambda: room.latest.began_ms > former.began_ms, POLL_S)
        return room.latest

    def await_edits(self, room: Room, commit: Commit) -> None:
        """Waits until clients have heard the edits of this commit, from whichever instance."""
        edits = {entry.edit for entry in commit.entries}
        wait_for(f"{edits} to be heard", lambda: edits <= {entry.edit for _, entry in room.entries.copy()}, POLL_S)

    def catch(self, room: Room, mode: Mode, *, outage: bool = False) -> Commit:
        """Lets the relay disturb the room's next commit. Only commits have an edit among their parameters."""
        fault = self.relay.plan(mode, f"{room.key}/", outage=outage)
        expect(fault.hit.wait(PATIENCE), f"waited in vain for a commit of {room.key}")

        statement = fault.recording[-1].decode(errors="replace")
        found = re.findall(rf"({room.key}/\w+/\d+)\W+instance\W+(\w+@\d+\+\d+)", statement)
        expect(found, f"no entry was found in the commit {statement!r}")
        return Commit(fault, [Entry(edit, Instance.parse(instance)) for edit, instance in found])

    def deliver(self, commit: Commit) -> None:
        """Runs a commit that was held back. An error would mean that it never reached the database's own checks."""
        errors = self.relay.deliver(commit.fault)
        expect(not errors, f"the late commit could not be run: {errors}")

    def logs(self) -> dict[str, list[Entry]]:
        logs = collections.defaultdict(list)
        for key, value in json.loads(self.server.sql(LOGS)):
            logs[key].append(Entry(value["edit"], Instance.parse(value["instance"])))
        return logs

    def is_stored(self, room: Room, commit: Commit) -> bool:
        return set(commit.entries) <= set(self.logs()[room.key])

    def unstored(self) -> list[tuple[int, Entry]]:
        """What clients have heard so far, and the database lacks just after that."""
        heard = {room.key: room.entries.copy() for room in self.rooms}
        logs = self.logs()
        return [it for key, entries in heard.items() for it in unstored(entries, logs[key])]

    def check_heard(self) -> None:
        """Call this while a commit is held back. It also finds output that left early, and was stored after all."""
        self.heard_early.update(self.unstored())

    def finish(self) -> dict[str, list[object]]:
        """Stops the edits, and returns the violations of each property."""
        editors = [it for it in self.clients if isinstance(it, Editor)]
        for editor in editors:
            editor.is_editing = False

        def disagreeing() -> list[object]:
            logs = self.logs()
            waiting = [it.name for it in editors if it.unheard]
            return [*waiting, *(it.name for it in self.clients if it.view != logs[it.room.key])]

        poll(lambda: not disagreeing(), 5 * POLL_S)
        logs = self.logs()

        def stored_of(editor: Editor) -> list[str]:
            return [it.edit for it in logs[editor.room.key] if it.edit.startswith(f"{editor.name}/")]

        return {
            HEARD_EARLY: sorted(self.heard_early),
            LOST: self.unstored(),
            "entries saved after a successor's load": [
                it for room in self.rooms for it in late_saves(room.instances.copy(), logs[room.key])
            ],
            "clients that disagree with the database in the end": disagreeing(),
            "editors whose edits are not stored once and in order": [
                it.name for it in editors if stored_of(it) != it.edits
            ],
            "messages out of order on their socket": [it for room in self.rooms for it in room.out_of_order],
            "closes with a code that blames the client or a handler": [
                code for room in self.rooms for code in room.closes if code not in RETURN_CODES
            ],
        }

    def summary(self) -> str:
        edits = sum(len(room.entries) for room in self.rooms)
        instances = sum(len(room.instances) for room in self.rooms)
        closes = collections.Counter(code or "broken" for room in self.rooms for code in room.closes)
        return f"clients heard {edits} entries from {instances} instances; closes: {dict(closes)}"
