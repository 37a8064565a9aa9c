"""This checkout beside the last release, in one run: writes with `--key`, live edits, and an idle application's memory.

Usage: last_release.py FOLDER, which has that release's source with its packages built. Its `target/python-bench/bin`
has its binaries. Prints one JSON line for each figure. The exit code is 1 if one misses its bound.
"""

import contextlib
import json
import statistics
import sys
from collections.abc import Iterator
from pathlib import Path

import deployed
import live
from bench import LANGUAGES, Bench, Figure, ratio
from rounds import compare
from turns import resident_mib

from testbed.script import exit_on_signals

# The bound leaves room for noise. Missing the aim fails nothing.
LEAST_RATE, AIMED_RATE = 0.85, 0.95
MOST_GROWTH_MIB = 10
# It gives twice the usual rounds, each twice as long, since the difference is small.
SCALE = 2


@contextlib.contextmanager
def both(language: str, program: str, release: Path) -> Iterator[tuple[Bench, Bench]]:
    venv, programs = release / "target/python-bench", release / "tests/bench/objects/programs"
    with (
        deployed.start_units(language, SCALE, program=program) as new,
        deployed.start_units(language, SCALE, program=program, venv=venv, programs=programs) as old,
    ):
        yield new, old


def idle_mib(bench: Bench) -> float:
    return statistics.median(resident_mib(unit.application())[0] for unit in bench.world.running())


def writes(language: str, release: Path) -> dict[str, Figure]:
    with both(language, "unit", release) as (new, old):
        memory = Figure(idle_mib(new), idle_mib(old))
        sides = []
        for name, bench in (("now", new), ("released", old)):
            deployed.fill(bench.world.running()[0].public)
            sides.append(deployed.on_units(bench, name, "/keyed/k{}/add").warm_up(0.5 / SCALE))
        return {"idle_mib_vs_release": memory, "keyed_write_vs_release": deployed.compare_costs(new, *sides, round_s=2)}


def edits(language: str, release: Path) -> dict[str, Figure]:
    with both(language, "live_unit", release) as (new, old):
        sides = []
        for bench in (new, old):
            editors = live.on_units(bench)
            editors.round(live.BUSY, live.WARM_UP_S)
            sides.append(editors.side(live.BUSY))
        return {"live_edits_vs_release": compare(new, *sides, round_s=2)}


def holds(name: str, figure: Figure) -> bool:
    if name == "idle_mib_vs_release":
        return figure.value - figure.baseline <= MOST_GROWTH_MIB
    return ratio(figure) >= LEAST_RATE


def limits(name: str) -> dict[str, float | None]:
    if name == "idle_mib_vs_release":
        return {"bound": MOST_GROWTH_MIB, "aim": None}
    return {"bound": LEAST_RATE, "aim": AIMED_RATE}


def main() -> int:
    exit_on_signals()
    release = Path(sys.argv[1]).resolve()
    all_hold = True
    for language in sys.argv[2:] or LANGUAGES:
        for name, figure in (writes(language, release) | edits(language, release)).items():
            line = {"name": name, "language": language, **figure._asdict(), "ratio": round(ratio(figure), 3)}
            print(json.dumps(line | limits(name) | {"holds": holds(name, figure)}), flush=True)
            all_hold &= holds(name, figure)
    return int(not all_hold)


if __name__ == "__main__":
    sys.exit(main())
