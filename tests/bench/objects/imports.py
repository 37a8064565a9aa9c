"""What `objects import` and `objects export` take on three units: time, against `COPY` of the same rows, and memory.

Prints one JSON line for each step. Each size gets a database of its own. The exit code is 1 if an export differs.
"""

import argparse
import json
import os
import time
from collections.abc import Iterable
from pathlib import Path

import deployed
from bench import Bench

from testbed.checks import expect
from testbed.commands import run
from testbed.paths import BIN
from testbed.processes import Child
from testbed.script import exit_on_signals
from testbed.stores.postgres import PROGRAMS

Line = dict[str, object]


def measure(bench: Bench, *words: object) -> dict[str, float]:
    """Runs a command of `objects`, and returns its seconds and its largest resident size."""
    world = bench.world
    report = world.folder / "time.txt"
    command = [BIN / "shard-manager", "objects", *words, "--store", world.store, "--name", world.name]
    operator = Child(world, "operator", ["/usr/bin/time", "--format=%e %M", f"--output={report}", *command])
    expect(operator.popen.wait() == 0, operator.log_tail())
    seconds, kib = map(float, report.read_text().split())
    return {"seconds": seconds, "memory_mib": round(kib / 1024)}


def copy_seconds(bench: Bench, file: Path) -> float:
    """The time for which `COPY` stores each line as a row with a primary key."""
    bench.world.sql("CREATE TABLE plain (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, line json)")
    began = time.monotonic()
    run(PROGRAMS / "psql", bench.world.store, "--command", f"\\copy plain (line) FROM '{file}'")
    return time.monotonic() - began


def transfer(language: str, name: str, lines: Iterable[Line]) -> None:
    with deployed.start_units(language, 1, program="unit") as bench:
        given = bench.world.folder / "given.jsonl"
        exported = bench.world.folder / "exported.jsonl"
        with given.open("w") as file:
            file.writelines(json.dumps(line) + "\n" for line in lines)
        os.sync()

        baseline = copy_seconds(bench, given)
        for step, words in (("import", ("import", given)), ("export", ("export", exported))):
            figures = measure(bench, *words)
            ratio = round(figures["seconds"] / baseline, 1)
            print(json.dumps({"what": name, "step": step, **figures, "times_copy": ratio}), flush=True)

        with given.open() as wanted, exported.open() as found:
            pairs = zip(map(json.loads, wanted), map(json.loads, found), strict=True)
            expect(all(one.items() <= other.items() for one, other in pairs), f"the export of {name} differs")


def counters(count: int) -> Iterable[Line]:
    return ({"kind": "counter", "key": f"k{number:08}", "state": number} for number in range(count))


def long_log(count: int) -> Iterable[Line]:
    names = {"kind": "counter", "key": "large"}
    yield names | {"state": 0}
    yield from (names | {"log": "history", "number": number, "value": number} for number in range(1, count + 1))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("language", choices=("python", "node"))
    parser.add_argument("objects", type=int)
    options = parser.parse_args()
    exit_on_signals()

    language = options.language
    count = options.objects
    transfer(language, f"{count} objects", counters(count))
    transfer(language, f"{10 * count} objects", counters(10 * count))
    transfer(language, f"one object with {10 * count} entries", long_log(10 * count))

    # A short run meets only one phase of a shared machine, so take the median of several.
    for _ in range(3):
        transfer(language, f"{count} objects", counters(count))


if __name__ == "__main__":
    main()
