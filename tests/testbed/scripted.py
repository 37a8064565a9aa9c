"""A process that a test drives by commands."""

import contextlib
import json
import os
from pathlib import Path
from typing import Any

from testbed.clusters.local import LocalCluster
from testbed.journal import Event
from testbed.processes import Child, Process
from testbed.waiting import wait_for


class App(Child):
    """It reads commands from its standard input, and answers in the journal, as tests/system/clients/app.py does."""

    group: LocalCluster

    def events(self, *names: str, **fields: Any) -> list[Event]:
        return self.group.journal.all(*names, pid=self.pid, **fields)

    def logs(self, name: str, count: int = 1, **fields: Any) -> Event:
        """Waits for so many such events, and returns the last of them."""

        def found() -> list[Event]:
            ended, events = self.has_ended(), self.events(name, **fields)[count - 1 :]
            assert events or not ended, f"{self.name} ended before it logged {name} {fields}"
            return events

        return wait_for(f"{self.name} to log {count} x {name} {fields}", found)[0]

    def send(self, command: str, **arguments: object) -> int:
        number = next(self.group.numbers)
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
                        return self.group.adopt(pid)
            return None

        return wait_for(f"the holder of {self.name}", find)
