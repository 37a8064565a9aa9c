"""Times what a newcomer waits for, in fresh clones of the last commit and of a release. Prints one JSON line for each figure.

Crates are fetched before the clock starts. The exit code is 1 if a figure misses its bound.
"""

import argparse
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from testbed.paths import ROOT
from testbed.processes import Child, Group

PYTHON = ROOT / "target/python/bin/python"
LONGEST_S, TURN_S = 3 * 3600, 6
# Of this commit against the release.
AT_MOST = {"example_s": 0.75, "install_s": 0.5, "second_test_s": 0.7}
AT_LEAST = {"installed_speed": 0.85, "lone_caller_speed": 1.0}
# A newcomer has no settings of make or of Cargo's builds, and no binaries. Without PROTOC, pip fetches its own.
UNSET = (
    *("MAKE", "MFLAGS", "ONLY", "BIN", "LEASEHOLD_", "PROTOC"),
    *("CARGO_PROFILE_", "CARGO_TARGET_DIR", "CARGO_INCREMENTAL", "MALLOC_"),
)

# Each name with its values, that of this commit first.
Figures = Iterator[tuple[str, list[float]]]


def run(folder: Path, *command: object) -> float:
    """Returns its seconds."""
    began = time.monotonic()
    subprocess.run(list(map(str, command)), cwd=folder, stdout=sys.stderr, check=True, timeout=LONGEST_S)
    return time.monotonic() - began


class Build:
    """A command that runs only in its turns. It is done once it prints `success`."""

    def __init__(self, clone: Path, name: str, success: str, *command: object) -> None:
        self.process, self.success, self.seconds = Child(Group(clone), name, command), success, 0.0
        self.signal(signal.SIGSTOP)

    def signal(self, number: signal.Signals) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def is_done(self) -> bool:
        has_ended, output = self.process.has_ended(), self.process.log.read_text(errors="replace")
        if self.success not in output and (has_ended or self.seconds > LONGEST_S):
            sys.exit(f"{output}\n{self.process.name} has failed in {self.process.group.folder}")
        return self.success in output

    def take_turn(self, seconds: float) -> None:
        began = time.monotonic()
        self.signal(signal.SIGCONT)
        while not self.is_done() and time.monotonic() < began + seconds:
            time.sleep(0.1)
        self.signal(signal.SIGSTOP)
        self.seconds += time.monotonic() - began
        if self.is_done():
            self.close()

    def close(self) -> None:
        self.signal(signal.SIGTERM)
        self.signal(signal.SIGCONT)
        self.process.exit_code()


def alternate(name: str, ours: Build, released: Build) -> tuple[str, list[float]]:
    """A machine's speed drifts over minutes, so the builds take turns. At the bound they end together."""
    turns = {ours: TURN_S * AT_MOST[name], released: TURN_S}
    with contextlib.closing(ours), contextlib.closing(released):
        while waiting := [it for it in turns if not it.is_done()]:
            for build in waiting:
                build.take_turn(turns[build])
            print(f"{name}: {ours.seconds:.0f} and {released.seconds:.0f} so far", file=sys.stderr)
    return name, [ours.seconds, released.seconds]


def example(clones: list[Path]) -> Figures:
    yield alternate("example_s", *(Build(it, "example", "curl ", "make", "example") for it in clones))


def install(clones: list[Path]) -> Figures:
    def pip(clone: Path) -> Build:
        run(clone, sys.executable, "-m", "venv", venv := clone.with_suffix(".venv"))
        command = (venv / "bin/pip", "install", "--no-cache-dir")
        run(clone, *command, "--quiet", "--no-deps", "--requirement", ROOT / "tests/bench/objects/requirements.txt")
        return Build(clone, "pip", "Successfully installed", *command, f"git+{clone.as_uri()}#subdirectory=clients/python")

    yield alternate("install_s", *map(pip, clones))
    compare = [PYTHON, "-B", ROOT / "tests/bench/objects/installs.py", *(it.with_suffix(".venv") for it in clones)]
    yield from json.loads(subprocess.check_output(compare, timeout=LONGEST_S)).items()


def second_test(clones: list[Path]) -> Figures:
    """All that a first run would build is built before. Only the release may have tests that fail."""
    ours, released = clones
    for step in ("tools", "lint", "build-tests"):
        run(ours, "scripts/run.sh", "step", step)
        run(released, "make", step)
    for clone in clones:
        run(clone, "cargo", "build", "--locked", "--features=development", "--bins", "--example=objects-app", "--example=likes")
    yield "second_test_s", [run(ours, "make", "test"), run(released, "make", "--ignore-errors", "test")]


STEPS = {"example": example, "install": install, "test": second_test}


def fresh_clone(folder: Path, commit: str) -> Path:
    run(ROOT, "git", "clone", "--quiet", ROOT, folder)
    run(folder, "git", "checkout", "--quiet", "-B", "measured", commit)
    run(folder, "cargo", "fetch", "--locked")
    return folder


def report(name: str, value: float, baseline: float) -> bool:
    """Returns whether the figure keeps its bound."""
    ratio = value / baseline
    holds = ratio <= AT_MOST[name] if name in AT_MOST else ratio >= AT_LEAST[name]
    numbers = {"value": value, "baseline": baseline, "ratio": ratio, "bound": (AT_MOST | AT_LEAST)[name]}
    print(json.dumps({"name": name, **{key: round(it, 2) for key, it in numbers.items()}, "holds": holds}), flush=True)
    return holds


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", help="the commit to compare with")
    parser.add_argument("steps", nargs="*", help=f"some of {', '.join(STEPS)}; default: all")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"steps: {', '.join(unknown)}; expected some of {', '.join(STEPS)}")
    steps = [step for name, step in STEPS.items() if name in (options.steps or STEPS)]
    for name in [it for it in os.environ if it.startswith(UNSET)]:
        del os.environ[name]
    with TemporaryDirectory(prefix="leasehold-") as folder:
        Path(folder).chmod(0o755)
        clones = [fresh_clone(Path(folder, "ours"), "HEAD"), fresh_clone(Path(folder, "released"), options.release)]
        verdicts = [report(name, *values) for step in steps for name, values in step(clones)]
    return int(not all(verdicts))


if __name__ == "__main__":
    sys.exit(main())
