"""The page of benchmarks has the bounds and the aims of `make bench`, and its results keep those bounds."""

import re
from typing import NamedTuple

from testbed.paths import ROOT

NUMBER = r"\d+(?:,\d{3})*(?:\.\d+)?"
# The page says that these miss their bounds, and `make bench` fails for them.
KNOWN_MISSES = {"table_write_vs_transaction"}


class Bound(NamedTuple):
    is_minimum: bool
    limit: float
    aim: float | None

    def holds(self, value: float) -> bool:
        return value >= self.limit if self.is_minimum else value <= self.limit


class Published(NamedTuple):
    bound: Bound
    results: list[float]


def numbers(text: str) -> list[float]:
    return [float(it.replace(",", "")) for it in re.findall(NUMBER, text)]


def bounds_of_the_program() -> dict[str, Bound]:
    source = (ROOT / "tests/bench/figure.rs").read_text()
    bounds = {}
    for entry in re.split(r'(?:figure|of_objects|of_lost_machines)!\(\s*"', source.partition("pub const FIGURES")[2])[1:]:
        limit = re.search(r"Bound::\w*At(Least|Most)\(([\d.]+)\)", entry)
        aim = re.search(r"\.aiming_at\(([\d.]+)\)", entry)
        if limit:
            bounds[entry.partition('"')[0]] = Bound(limit[1] == "Least", float(limit[2]), float(aim[1]) if aim else None)
    return bounds


def part_of(cell: str, index: int) -> str:
    """A row with several figures has a part for each of them in a cell, or one part for all."""
    parts = cell.split(", ")
    return parts[index] if len(parts) > 1 else cell


def published(name: str) -> Published:
    page = (ROOT / "docs/reference/benchmarks.md").read_text()
    rows = [line.strip("| ").split(" | ") for line in page.splitlines() if line.startswith("| `")]
    [(names, _, bounds, *results)] = [row for row in rows if f"`{name}`" in row[0]]
    index = names.split(", ").index(f"`{name}`")

    bound = part_of(bounds, index)
    limit, *aim = numbers(bound)
    # What follows a colon are the two sides of the ratio.
    values = [value for cell in results for value in numbers(part_of(cell, index).partition(":")[0])]
    return Published(Bound(bound.startswith("≥"), limit, aim[0] if aim else None), values)


def test_the_page_has_the_bound_and_the_aim_of_each_figure() -> None:
    bounds = bounds_of_the_program()
    assert len(bounds) > 90
    assert {name: published(name).bound for name in bounds} == bounds


def test_every_published_result_keeps_its_bound_except_the_known_misses() -> None:
    missed = {}
    for name, bound in bounds_of_the_program().items():
        results = published(name).results
        if not results or not all(map(bound.holds, results)):
            missed[name] = results
    assert missed.keys() == KNOWN_MISSES
