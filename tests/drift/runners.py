"""The runners of tests/contract as long-lived processes, which answer a scenario with the outcomes of its steps."""

import json
import os
import select
from pathlib import Path

from drift.language import Outcome, Scenario
from testbed.checks import Failed
from testbed.paths import NODE, PYTHON
from testbed.processes import Child, Group
from testbed.waiting import PATIENCE

REFERENCE = "rust"
RUST_TEST = "tests::contract::every_scenario_of_the_contract_holds::a"

# The outcomes in each language.
Reports = dict[str, list[Outcome]]


class Runner:
    def __init__(self, group: Group, language: str, command: list[str | Path]) -> None:
        self._output, writing_end = os.pipe()
        group.resources.callback(os.close, self._output)
        with open(writing_end, "wb") as stdout:
            self._child = Child(
                group, language, command, {"REPORT_OUTCOMES": "1", "RUST_BACKTRACE": "0"}, stdout=stdout
            )
        self._unread = b""

    def send(self, scenario: Scenario) -> None:
        stdin = self._child.popen.stdin
        assert stdin is not None
        stdin.write(json.dumps(scenario).encode() + b"\n")
        stdin.flush()

    def receive(self) -> list[Outcome]:
        while True:
            line = self._read_line()
            # Rust's test harness has lines of its own.
            if line.startswith(b"["):
                outcomes: list[Outcome] = json.loads(line)
                return outcomes

    def _read_line(self) -> bytes:
        while b"\n" not in self._unread:
            is_readable = select.select([self._output], [], [], PATIENCE)[0]
            received = os.read(self._output, 1 << 16) if is_readable else b""
            if not received:
                raise Failed(f"{self._child.name} has not answered. Its log ends so:\n{self._child.log_tail()}")
            self._unread += received

        line, _, self._unread = self._unread.partition(b"\n")
        return line


class Runners:
    """One runner for each language. Only one thread may use them at a time."""

    def __init__(self, group: Group, rust_tests: Path, clients: Path) -> None:
        commands: dict[str, list[str | Path]] = {
            REFERENCE: [rust_tests, RUST_TEST, "--exact", "--nocapture"],
            "python": [PYTHON, "-B", clients / "python/tests/contract_report.py"],
            "node": [NODE, clients / "typescript/build/test/contract-report.js"],
        }
        self._runners = {language: Runner(group, language, command) for language, command in commands.items()}

    def play(self, scenario: Scenario) -> Reports:
        for runner in self._runners.values():
            runner.send(scenario)
        return {language: runner.receive() for language, runner in self._runners.items()}

    def play_reference(self, scenario: Scenario) -> list[Outcome]:
        self._runners[REFERENCE].send(scenario)
        return self._runners[REFERENCE].receive()
