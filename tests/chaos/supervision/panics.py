"""Plants panics in running processes, and judges what follows. The judgements are the same in every layout.

The binaries must have the Cargo feature `planted-panics`. Such a process watches a folder. It removes the file `PID.KIND`
there, and makes its oldest actor of that kind panic.
"""

import math
import os
import re
import signal
import time
from collections.abc import Collection
from pathlib import Path
from typing import Any, Protocol

from testbed.checks import expect
from testbed.processes import Child, Process
from testbed.rows import Judge
from testbed.waiting import PATIENCE, poll, wait_for
from testbed.workloads.story import BUSY, SECOND

KINDS = ("executor_session", "agent", "leader", "persistence", "election", "lease_holder", "agent_host")
PANIC_TEXT = "a planted panic"
RESTARTED, NOT_RESTARTED = "an actor failed and is restarted", "an actor failed and is not restarted"
# The end of the last line of a process that aborts.
ABORTED = "stopping at once"
PLACE = r"planted\.rs:\d+:\d+"


class Layout(Protocol):
    """A running cluster with its callers."""

    lease_s: float

    def assignments(self) -> list[dict[str, Any]]:
        """Each shard, with its owner and its epoch."""

    def await_leader(self) -> Child:
        """Waits until a manager leads."""

    def served_again(self, since: float) -> float:
        """By when the callers of each shard had an answer to a call that began after `since`; else infinity."""

    def pause(self, seconds: float) -> None:
        """Lets the callers go on for so long."""


class Log:
    """What a process and its children log from now on."""

    def __init__(self, process: Child) -> None:
        self.file = process.log
        self.start = self.file.stat().st_size

    def text(self) -> str:
        return self.file.read_bytes()[self.start :].decode(errors="replace")

    def lines_with(self, words: str) -> list[str]:
        return [line for line in self.text().splitlines() if words in line]


class Panics:
    """Make it before the first process starts. In a `short` run, a restart is not watched for a whole lease."""

    def __init__(self, judge: Judge, layout: Layout, folder: Path, short: bool) -> None:
        self.judge = judge
        self.layout = layout
        self.short = short
        self.requests = folder / "planted-panics"
        # The requests for actors that their process must not have.
        self.unanswered: list[Path] = []

        self.requests.mkdir()
        # Each row has a process of its own.
        os.environ["PLANTED_PANICS_FOLDER"] = str(self.requests)

    def request(self, kind: str, process: Process) -> Path:
        file = self.requests / f"{process.pid}.{kind}"
        file.touch()
        return file

    def plant(self, kind: str, process: Process) -> None:
        file = self.request(kind, process)
        is_taken = poll(lambda: not file.exists())
        expect(is_taken, f"process {process.pid} runs no {kind}, or was built without the feature planted-panics")

    def allow_only(self, kinds: Collection[str], process: Process) -> None:
        """Asks for a panic in every other kind of actor, so that the demo cannot overlook one that the process runs."""
        self.unanswered += [self.request(kind, process) for kind in KINDS if kind not in kinds]

    def expect_no_other_actors(self) -> None:
        taken = [file.name for file in self.unanswered if not file.exists()]
        self.judge.expect_none("actors of other kinds", taken)

    def expect_restart(self, kind: str, process: Child) -> None:
        """The process must restart this actor, and nothing else may change."""
        self.judge.say(f"a panic in the {kind} of {process.name}")
        before = self.layout.assignments()
        log = Log(process)

        self.plant(kind, process)
        [line, *_] = wait_for(f"the restart of the {kind}", lambda: process.must_run() or log.lines_with(RESTARTED))
        self.layout.await_leader()
        self.await_service(time.monotonic())
        self.outlast_lease()

        is_explained = all(re.search(it, line) for it in (rf"\bactor\W+{kind}\b", PANIC_TEXT, PLACE))
        self.judge.expect(f"{kind}: the restart is logged with the panic's text and place", is_explained)
        self.judge.expect(f"{kind}: the process lives", not process.has_ended())
        self.judge.expect_none(f"{kind}: shards with another owner or epoch", self.changed_since(before))

    def expect_abort(self, kind: str, process: Process, parent: Child, title: str) -> float:
        """The process must abort. It is `parent` itself, or writes to the log of that. Returns when it had ended."""
        self.judge.say(f"a panic in the {kind} of {parent.name}")
        log = Log(parent)

        self.plant(kind, process)
        expect(process.has_ended(within=PATIENCE), f"the process lives without its {kind}")
        ended = time.monotonic()

        if process is parent:
            self.judge.expect(f"{title}: the process ends by SIGABRT", parent.exit_code() == -signal.SIGABRT)
        is_explained = all(re.search(it, log.text()) for it in (PANIC_TEXT, PLACE, ABORTED))
        self.judge.expect(f"{title}: its last words have the panic's text and place", is_explained)
        return ended

    def expect_healing(self, title: str, ended: float, has_led: bool) -> None:
        """All shards must be served within a lease and a second. If the process `has_led`, that counts from a successor."""
        since = ended
        if has_led:
            self.layout.await_leader()
            since = time.monotonic()
            self.judge.say(f"a leader serves after {since - ended:.1f} s")

        bound = self.layout.lease_s + SECOND + BUSY
        self.judge.expect_within(
            f"{title}: all shards are served after", max(0, self.await_service(ended) - since), bound
        )

    def await_service(self, since: float) -> float:
        wait_for("every shard to be served", lambda: self.layout.served_again(since) < math.inf)
        return self.layout.served_again(since)

    def outlast_lease(self) -> None:
        """A shard whose lease is not renewed stays where it is until that lease is over."""
        if not self.short:
            self.layout.pause(self.layout.lease_s + SECOND)

    def changed_since(self, before: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """The shards as they were, of those that have another owner or epoch now."""
        return [old for old, new in zip(before, self.layout.assignments(), strict=True) if old != new]
