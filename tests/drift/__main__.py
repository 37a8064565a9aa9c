"""Plays the scenarios of many seeds in all three languages, and fails if one differs."""

import argparse
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from drift.comparison import first_difference
from drift.findings import explain
from drift.generator import generate
from drift.runners import Runners
from testbed.checks import Failed
from testbed.paths import ROOT
from testbed.processes import Group

PROGRESS_EVERY = 1000


class Search:
    """Its threads take the seeds in turn."""

    def __init__(self, seeds: range, max_differences: int) -> None:
        self.played: list[int] = []
        self.differing: list[int] = []
        self.is_stopped = False
        self._seeds: Iterator[int] = iter(seeds)
        self._max_differences = max_differences
        self._began = time.monotonic()

    def run(self, runners: Runners) -> None:
        for seed in self._seeds:
            if self.is_stopped or len(self.differing) >= self._max_differences:
                return
            try:
                self._play(runners, seed)
            except Failed as error:
                self.is_stopped = True
                raise Failed(f"seed {seed}: {error}") from None

    def _play(self, runners: Runners, seed: int) -> None:
        scenario = generate(seed)
        difference = first_difference(scenario, runners.play(scenario))
        if difference is not None:
            self.differing.append(seed)
            print(explain(runners, seed, scenario, difference) + "\n", flush=True)

        self.played.append(seed)
        if len(self.played) % PROGRESS_EVERY == 0:
            print(self.summary(), flush=True)

    def summary(self) -> str:
        return f"{len(self.played)} scripts in {time.monotonic() - self._began:.0f} s; {len(self.differing)} differ"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m drift", description=__doc__)
    parser.add_argument("rust_tests", type=Path, help="the executable of the unit tests of leasehold-objects")
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=200, help="how many seeds")
    parser.add_argument("--jobs", type=int, default=2, help="how many scripts are played at once")
    parser.add_argument("--max-differences", type=int, default=3, help="stop after so many")
    parser.add_argument("--clients", type=Path, default=ROOT / "clients", help="the folder with the two packages")
    options = parser.parse_args()

    search = Search(range(options.seed, options.seed + options.count), options.max_differences)
    # The group ends first, so that Ctrl-C also ends the threads.
    with ThreadPoolExecutor(options.jobs) as threads, tempfile.TemporaryDirectory() as folder, Group(folder) as group:
        sets = [Runners(group, options.rust_tests.resolve(), options.clients.resolve()) for _ in range(options.jobs)]
        list(threads.map(search.run, sets))

    print(search.summary())
    return 1 if search.differing else 0


if __name__ == "__main__":
    sys.exit(main())
