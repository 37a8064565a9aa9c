"""Compares rates in alternating rounds, so that a noisy machine hits each side."""

import statistics
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial

from bench import CONNECTIONS, HERE, Bench, Figure, Server, ratio

from testbed.waiting import PATIENCE

# A round's seconds are divided among the sides.
ROUNDS, ROUND_S = 5, 6

# Makes calls for so many seconds. Returns how many were answered, and the seconds that it took.
Load = Callable[[int], tuple[int, float]]


@dataclass
class Side:
    name: str
    load: Load
    # Of each round, the first of which warms up.
    calls: list[int] = field(default_factory=list)
    rates: list[int] = field(default_factory=list)

    @property
    def median(self) -> float:
        return statistics.median(self.rates[1:])


def wrk(server: Server, request: str, keys: int, *body: str) -> Load:
    """Sends a request such as `GET /counters/`, with a random number below `keys` at its end."""
    return wrk_each([server.address], CONNECTIONS, request, keys, *body)


def wrk_each(addresses: list[str], connections: int, request: str, keys: int, *body: str) -> Load:
    """The same to several servers at once, with so many connections to each."""

    def load_one(seconds: int, address: str) -> tuple[int, float]:
        options = ("-t1", f"-c{connections}", f"-d{seconds}s", "--timeout=10s", "-s", HERE / "calls.lua")
        command = ["wrk", *options, f"http://{address}", "--", *request.split(), str(keys), *body]
        output = subprocess.check_output(command, text=True, timeout=seconds + PATIENCE)
        calls, microseconds, errors = map(int, output.splitlines()[-1].split())
        assert calls and not errors, output
        return calls, microseconds / 1e6

    def load(seconds: int) -> tuple[int, float]:
        with ThreadPoolExecutor(len(addresses)) as threads:
            calls, times = zip(*threads.map(partial(load_one, seconds), addresses), strict=True)
        return sum(calls), statistics.mean(times)

    return load


def compare(bench: Bench, subject: Side, *baselines: Side, round_s: int = ROUND_S) -> Figure:
    """The median calls a second of the subject, and of the fastest baseline."""
    sides = (subject, *baselines)
    for number in range(1 + bench.scaled(ROUNDS)):
        for side in reversed(sides) if number % 2 else sides:
            calls, seconds = side.load(bench.scaled(round_s // len(sides)))
            side.calls.append(calls)
            side.rates.append(round(calls / seconds))
    figure = Figure(subject.median, max(it.median for it in baselines))
    bench.say(f"ratio {ratio(figure):.2f}; calls a second: " + ", ".join(f"{it.name} {it.rates[1:]}" for it in sides))
    return figure


def check_stored(stored: int, *sides: Side) -> None:
    """Each answered call of wrk was stored. wrk ends each round with a call under way on each connection."""
    calls = [calls for side in sides for calls in side.calls]
    assert 0 <= stored - sum(calls) <= CONNECTIONS * len(calls), f"{stored} stored, {sum(calls)} answered"
