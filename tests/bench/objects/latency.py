"""How long calls take that arrive at random. The sides take turns, so that a noisy machine hits each."""

import json
import subprocess
from typing import NamedTuple

from bench import HERE, KEYS, Bench

from testbed.paths import NODE
from testbed.waiting import PATIENCE

ROUNDS = 5


class Arrivals(NamedTuple):
    per_second: int
    # Of one side in one round.
    seconds: int
    # These calls wait for 200 ms, under keys of their own. Their times do not count.
    slow_share: float = 0


QUIET, BUSY, BESIDE_SLOW = Arrivals(50, 4), Arrivals(500, 2), Arrivals(500, 2, 0.1)


def medians(bench: Bench, sides: dict[str, list[str]], arrivals: Arrivals) -> dict[str, float]:
    """In milliseconds. It also prints each side's 99th percentile. A side has the URLs that come before `/KEY/WORK`."""
    order = [name for number in range(bench.scaled(ROUNDS)) for name in (reversed(sides) if number % 2 else sides)]
    seconds = bench.scaled(arrivals.seconds)
    plan = arrivals._asdict() | {"rounds": [sides[name] for name in order], "keys": KEYS, "seconds": seconds}
    command = [NODE, HERE / "arrivals.mjs", json.dumps(plan)]
    output = subprocess.check_output(command, text=True, timeout=len(order) * (seconds + PATIENCE))
    took: dict[str, list[float]] = {name: [] for name in sides}
    for name, line in zip(order, output.splitlines(), strict=True):
        took[name] += json.loads(line)
    calls = f"calls at {arrivals.per_second} a second{' beside slow ones' if arrivals.slow_share else ''}"
    return {name: bench.percentiles(f"{calls}, {name}", it).baseline for name, it in took.items()}
