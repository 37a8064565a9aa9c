"""The rooms of chaos/bad_key/app.py: how to run and call them, and what a cluster says of their strikes and holds."""

import contextlib
import json
import random
import re
import time
from pathlib import Path
from typing import Any

from testbed import calls
from testbed.clusters.units import LocalUnits, Unit
from testbed.paths import NODE, PYTHON, ROOT
from testbed.waiting import wait_for

SOURCES = ROOT / "tests/chaos/bad_key"
KEY = "--key=path:/rooms/{key}"
# A caller gives up after so many seconds.
TIMEOUT_S = 10
POLL_S = 0.5
STRIKES = "SELECT state FROM leasehold_objects.breakers WHERE kind = '#strikes'"

Command = list[str | Path]


def application(language: str, binaries: Path) -> Command:
    commands: dict[str, Command] = {
        "python": [PYTHON, SOURCES / "app.py"],
        "node": [NODE, "--max-old-space-size=128", SOURCES / "app.mjs"],
        "rust": [binaries / "examples/bad-key-app"],
    }
    return commands[language]


def ask(address: str, request: str, timeout: float = TIMEOUT_S) -> calls.Answer | None:
    """`None` if no answer comes in time."""
    with contextlib.suppress(*calls.BROKEN):
        return calls.call(calls.connect(address, timeout=timeout), request)
    return None


class Rooms:
    """The units that start next get `command`, `flags` and `variables`."""

    def __init__(self, units: LocalUnits, command: Command) -> None:
        self.units = units
        self.command = command
        self.flags = [KEY, "--bind=127.0.0.1"]
        self.events_file = units.folder / "events"
        self.events_file.touch()
        self.variables: dict[str, object] = {"EVENTS": self.events_file}

    def add_unit(self) -> Unit:
        name = f"u{len(self.units.units)}"
        return self.units.up(name, *self.flags, "--", *self.command, UNIT=name, **self.variables)

    def start(self, count: int) -> None:
        self.units.await_start(*(self.add_unit() for _ in range(count)))

    def replace(self, unit: Unit) -> Unit:
        new = self.add_unit().await_ready()
        self.units.stop(unit.name)
        return new

    def any_address(self) -> str:
        return random.choice(self.units.running()).public

    def insist(self, request: str) -> calls.Answer:
        """Repeats a request until it succeeds, so it may take effect more than once."""

        def attempt() -> calls.Answer | None:
            answer = ask(self.any_address(), request)
            return answer if answer and answer.status == 200 else None

        return wait_for(f"a success of {request}", attempt, POLL_S)

    def edits(self, key: str) -> list[str]:
        return self.insist(f"GET /rooms/{key}").value["edits"]

    def owner(self, key: str) -> Unit:
        return self.units.units[self.insist(f"GET /rooms/{key}").value["unit"]]

    def count(self, event: str) -> int:
        """How many processes have noted this event."""
        return len({line for line in self.events_file.read_text().splitlines() if line.startswith(f"{event} ")})

    def lines(self, text: str) -> list[str]:
        """The lines of all units' logs that contain it."""
        return [line for unit in self.units.units.values() for line in unit.output().splitlines() if text in line]

    def strikes(self) -> list[dict[str, Any]]:
        """The database's record of each work that has a strike."""
        if not self.units.sql("SELECT to_regclass('leasehold_objects.breakers')"):
            return []
        return json.loads(self.units.sql(STRIKES) or "{}").get("records", [])

    def stored_holds(self) -> list[str]:
        """The keys that the database has as held."""
        return [it["key"] for it in self.strikes() if it["hold"] and it["hold"]["until"] > 1000 * time.time()]

    def shown_holds(self) -> dict[str, str] | None:
        """The advice of `status` for each held key. `None` if no manager answers."""
        if not (status := self.units.report("status")):
            return None
        return {it["object"]["key"]: it["advice"] for it in status["problems"] if it["what"] == "key held"}

    def gauge(self) -> int:
        """How many works are held by the metrics of the units that answer."""
        pages = (ask(unit.address("gateway_http"), "GET /metrics?scope=unit") for unit in self.units.running())
        text = "".join(page.text for page in pages if page)
        return sum(map(int, re.findall(r"(?m)^leasehold_objects_keys_held\S* (\d+)", text)))
