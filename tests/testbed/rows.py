"""Scripts that are a table: each row does one thing to a cluster of its own, and notes what it finds."""

import contextlib
import math
import multiprocessing
import shutil
import tempfile
import time
from collections.abc import Callable, Collection, Sequence
from multiprocessing.connection import Connection, wait
from typing import NamedTuple

from testbed.checks import say
from testbed.script import FAILURES
from testbed.waiting import allow

# Seconds for one row.
ROW_S = 900


class Finding(NamedTuple):
    what: str
    seen: str
    bound: str
    passed: bool


# Gets the row's name, its folder, and the list for its findings.
Play = Callable[[str, str, list[Finding]], None]


class Judge:
    """Notes findings. One that misses its bound does not end the row."""

    def __init__(self, row: str, findings: list[Finding]) -> None:
        self.row, self.findings, self.said = row, findings, time.monotonic()

    def say(self, text: str) -> None:
        self.said = time.monotonic()
        say(f"{self.row}: {text}")

    def note(self, finding: Finding) -> None:
        self.findings.append(finding)
        self.say(f"{finding.what}: {finding.seen}" + ("" if finding.passed else f"; BROKEN, must be {finding.bound}"))

    def expect(self, what: str, holds: bool) -> None:
        self.note(Finding(what, "yes" if holds else "no", "yes", holds))

    def expect_none(self, what: str, found: Sequence[object]) -> None:
        self.note(Finding(what, str(len(found)), "0", not found))
        if found:
            self.say(f"the first: {found[0]}")

    def expect_within(self, what: str, seconds: float, bound: float) -> None:
        seen = f"{seconds:.1f} s" if seconds < math.inf else "never"
        self.note(Finding(what, seen, f"at most {bound:g} s", seconds <= bound))


def run_row(row: str, title: str, play: Play, results: Connection) -> None:
    """Runs in a process of its own, because it may enter a network namespace."""
    allow(ROW_S)
    folder, findings = tempfile.mkdtemp(prefix=f"leasehold-{row}-"), []
    say(f"{row}: {title}")
    try:
        play(row, folder, findings)
    except FAILURES as error:
        say(f"{row}: FAILED: {error}")
        findings.append(Finding("the row runs to its end", "no", "yes", False))
    except Exception:
        findings.append(Finding("the script has no fault", "no", "yes", False))  # so that the logs are kept
        raise
    finally:
        if all(it.passed for it in findings):
            shutil.rmtree(folder)
        else:
            say(f"{row}: logs and data are kept in {folder}")
    results.send(findings)


def run_rows(titles: dict[str, str], play: Play, jobs: int, alone: Collection[str] = (), replay: str = "") -> int:
    """Plays the rows, so many at once except for those that run `alone`, and prints the table. Returns the exit code.

    `replay` is a command of `make`, up to the variable that names rows.
    """
    context, waiting, running = multiprocessing.get_context("fork"), list(titles), {}
    results = {row: [Finding("the row reports a result", "no", "yes", False)] for row in titles}
    while waiting or running:
        while waiting and len(running) < jobs:
            if any(row in alone or waiting[0] in alone for row, _ in running.values()):
                break
            reader, writer = context.Pipe(duplex=False)
            row = waiting.pop(0)
            # When this process exits, it sends SIGTERM to its daemons and waits for them.
            process = context.Process(target=run_row, args=(row, titles[row], play, writer), daemon=True)
            process.start()
            running[reader] = row, process
            writer.close()
        for reader in wait(running):
            row, process = running.pop(reader)
            with reader, contextlib.suppress(EOFError):
                results[row] = reader.recv()
            process.join()
    report(titles, results)
    failed = [row for row, findings in results.items() if not all(it.passed for it in findings)]
    say(f"FAILED: {', '.join(failed)}" if failed else "every row kept its bounds")
    if failed and replay:
        say(f'to replay: {replay}="{" ".join(failed)}"')
    return 1 if failed else 0


def report(titles: dict[str, str], results: dict[str, list[Finding]]) -> None:
    width = max(len(it.what) for findings in results.values() for it in findings)
    print(f"\n  {'':{width}}  {'seen':>8}  must be")
    for row, findings in results.items():
        print(f"{row}: {titles[row]}")
        for it in findings:
            print(f"  {it.what:{width}}  {it.seen:>8}  {it.bound:15} {'ok' if it.passed else 'BROKEN'}")
