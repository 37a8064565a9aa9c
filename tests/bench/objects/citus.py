"""The database's CPU time for a call on Citus with four workers, against one server of the same installation.

Prints one JSON line for each figure. The exit code is 1 if one misses its bound.
"""

import contextlib
import json
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from bench import KEYS, SHARDS
from deployed import CONNECTIONS_EACH, UNITS, command, cpu_seconds, fill
from rounds import wrk_each

from testbed.clusters.units import LocalUnits
from testbed.commands import run
from testbed.paths import BIN
from testbed.stores.partitions import Node, distribute, server_for_partitions
from testbed.stores.postgres import postgres_url

ROUNDS, ROUND_S, BATCH, BATCHES = 4, 5, 16, 2048


class AtMost(NamedTuple):
    """Today's code keeps the bound with room for noise. The aim is stricter, and missing it fails nothing."""

    bound: float | None = None
    aim: float | None = None

    def holds(self, value: float) -> bool:
        return self.bound is None or value <= self.bound


AT_MOST = {"busiest_worker": AtMost(0.35), "coordinator": AtMost(0.3, aim=0.25)}
AT_MOST_FOR_EQUAL_BATCHES = AT_MOST | {"cost_vs_one_server": AtMost(3.7, aim=3)}
# For three units, by the number of partitions: the pairs of executor and partition, and the cost against one server.
REAL_BATCHES = {3: (3, AtMost(3)), 8: (10, AtMost(6, aim=4.5))}

# Makes calls, and returns how many.
Load = Callable[[], int]


def equal_batches(url: str) -> Load:
    def load() -> int:
        run(BIN / "examples/bench-batches", url, BATCH, BATCHES)
        return BATCH * BATCHES

    return load


def three_units(url: str, stack: contextlib.ExitStack, partitions: int = 1, pairs: int = UNITS) -> Load:
    folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="leasehold-"))
    units = stack.enter_context(LocalUnits(folder, url, shards=SHARDS))
    units.await_start(*[units.up(f"unit-{number}", "--", *command("python", "unit")) for number in range(UNITS)])
    units.await_grouping(partitions, pairs)
    fill(units.running()[0].public)
    requests = wrk_each([it.public for it in units.running()], CONNECTIONS_EACH, "POST /any/k{}/add", KEYS)
    requests(ROUND_S)
    return lambda: requests(ROUND_S)[0]


def used(nodes: list[Node]) -> Counter[str]:
    """The CPU seconds of each node so far, and the transactions of all that have written."""
    transactions = sum(int(it.sql("SELECT txid_current()")) for it in nodes)
    return Counter({it.name: cpu_seconds(it.process.pid).total() for it in nodes}, transactions=transactions)


def compare(name: str, sides: list[list[Node]], loads: list[Load], bounds: dict[str, AtMost]) -> bool:
    """One server comes first, and then a coordinator with its workers. Returns whether the bounds hold."""
    one, many = totals = [Counter(), Counter()]
    for _ in range(ROUNDS):
        for nodes, load, total in zip(sides, loads, totals, strict=True):
            before, calls = used(nodes), load()
            total.update(used(nodes) - before, calls=calls)
    coordinator, *workers = nodes_us = [1e6 * many[it.name] / many["calls"] for it in sides[1]]
    one_server_us = 1e6 * one[sides[0][0].name] / one["calls"]
    figures = {
        "one_server_us": one_server_us,
        "one_server_batch": one["calls"] / one["transactions"],
        "citus_batch": many["calls"] / many["transactions"],
        "cost_vs_one_server": sum(nodes_us) / one_server_us,
        "busiest_worker": max(workers) / sum(workers),
        "coordinator": coordinator / sum(nodes_us),
    }
    all_hold = True
    for figure, value in figures.items():
        at_most = bounds.get(figure, AtMost())
        line = {"name": f"{name}.{figure}", "value": round(value, 3), **at_most._asdict(), "holds": at_most.holds(value)}
        print(json.dumps(line), flush=True)
        all_hold &= at_most.holds(value)
    return all_hold


def main() -> int:
    with server_for_partitions(workers=4) as citus, contextlib.ExitStack() as stack:
        (single := Node(citus.group, name="single")).start()
        sides, urls = [[single], [citus, *citus.workers]], {}
        for partitions in REAL_BATCHES:
            urls[partitions] = postgres_url(citus.port, citus.create_database())
            distribute(urls[partitions], "--partitions", partitions)
        holds = compare("batches_of_16", sides, [equal_batches(single.url), equal_batches(urls[8])], AT_MOST_FOR_EQUAL_BATCHES)
        baseline = three_units(single.url, stack)
        for partitions, (pairs, cost) in REAL_BATCHES.items():
            # Three partitions leave one worker idle.
            name, bounds = ("three_units", AT_MOST) if partitions == 8 else ("three_partitions", {})
            with contextlib.ExitStack() as running:
                loads = [baseline, three_units(urls[partitions], running, partitions, pairs)]
                holds &= compare(name, sides, loads, bounds | {"cost_vs_one_server": cost})
    return int(not holds)


if __name__ == "__main__":
    sys.exit(main())
