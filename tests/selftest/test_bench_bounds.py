"""The page of benchmarks and the README's table come from the kept run, whose results keep their bounds."""

import json
import re
import subprocess
import sys
from typing import NamedTuple

from testbed.paths import ROOT

# tests/bench/README.md explains it.
KNOWN_MISSES = {"table_write_vs_transaction"}


class Bound(NamedTuple):
    # The field of a figure's line that it bounds.
    field: str
    is_minimum: bool
    limit: float

    def holds(self, line: dict[str, float]) -> bool:
        return line[self.field] >= self.limit if self.is_minimum else line[self.field] <= self.limit


def bounds_of_the_program() -> dict[str, Bound | None]:
    source = (ROOT / "tests/bench/figure.rs").read_text()
    bounds = {}
    for entry in re.split(r'(?:figure|of_objects|of_lost_machines)!\(\s*"', source.partition("pub const FIGURES")[2])[1:]:
        limit = re.search(r"Bound::(Ratio)?At(Least|Most)\(([\d.]+)\)", entry)
        bound = Bound("ratio" if limit[1] else "value", limit[2] == "Least", float(limit[3])) if limit else None
        bounds[entry.partition('"')[0]] = bound
    return bounds


def run_generator(flag: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, ROOT / "scripts/benchmarks.py", flag]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def published() -> set[str]:
    return set(run_generator("--figures").stdout.split())


def test_the_program_measures_every_figure_of_the_page() -> None:
    bounds = bounds_of_the_program()
    assert len(bounds) > 90
    assert set() < published() <= bounds.keys()


def test_the_kept_run_has_every_figure_and_the_page_and_the_readme_show_it() -> None:
    checked = run_generator("--check")
    assert checked.returncode == 0, checked.stderr


def test_every_published_result_keeps_its_bound_except_the_known_misses() -> None:
    lines = (ROOT / "tests/bench/run.jsonl").read_text().splitlines()
    run = {line["name"]: line for line in map(json.loads, lines)}
    bounds = bounds_of_the_program()
    missed = {name for name in published() if (bound := bounds[name]) and not bound.holds(run[name])}
    assert missed == KNOWN_MISSES
