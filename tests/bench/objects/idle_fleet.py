"""What an idle unit costs among many, against one among three. Each has a network namespace, so this needs root."""

import contextlib
import statistics
import tempfile
import time
from collections.abc import Iterator
from typing import NamedTuple

import deployed
from bench import Bench, Figure, ratio

from testbed.clusters.fleet import POSTGRES, Fleet
from testbed.clusters.units import Unit
from testbed.stores.sql import Postgres

FEW, MANY, AT_ONCE = 3, 30, 3
SETTLE_S, IDLE_S = 30, 60


class Cost(NamedTuple):
    sent_kb: float
    cpu_ms: float


@contextlib.contextmanager
def set_up(language: str, scale: float) -> Iterator[Bench]:
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, Fleet(folder, MANY) as fleet:
        fleet.open()
        for machine in fleet.machines:
            # A rule without a target only counts.
            fleet.network.rules(machine, "-A", "OUTPUT", "-o", "net0", "!", "-d", fleet.host(POSTGRES))
        with contextlib.closing(Postgres(fleet.store)) as database:
            yield Bench(fleet, language, fleet.store, database, scale)


def spent(fleet: Fleet, unit: Unit) -> Cost:
    """Since its start, with its application and its holder."""
    _packets, sent, *_ = fleet.network.rules(unit.name, "-L", "OUTPUT", "-n", "-v", "-x").splitlines()[-1].split()
    return Cost(int(sent) / 1000, 1000 * deployed.cpu_seconds(unit.pid).total())


def cost_among(bench: Bench, size: int) -> Cost:
    """The mean of all units, for each second."""
    fleet = bench.world
    while (missing := size - len(fleet.units)) > 0:
        fleet.add(min(missing, AT_ONCE), "--", *deployed.command(bench.language, "unit"))
    fleet.await_shares()
    time.sleep(bench.scaled(SETTLE_S))

    def mean_spent() -> Cost:
        return Cost(*map(statistics.mean, zip(*(spent(fleet, it) for it in fleet.units.values()), strict=True)))

    began = time.monotonic()
    before = mean_spent()
    time.sleep(bench.scaled(IDLE_S))
    seconds = time.monotonic() - began
    cost = Cost(*((new - old) / seconds for old, new in zip(before, mean_spent(), strict=True)))
    bench.say(f"among {len(fleet.units)}, a unit sends {cost.sent_kb:.1f} kB and computes {cost.cpu_ms:.1f} ms a second")
    return cost


def cost_growth(bench: Bench) -> Figure:
    """Of the bytes or the CPU time, whichever grows more."""
    few = cost_among(bench, FEW)
    many = cost_among(bench, bench.scaled(MANY))
    return max(map(Figure, many, few), key=ratio)
