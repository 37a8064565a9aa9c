"""Measures for `make bench` what a lost or stalled machine costs, and prints it as one JSON line. Needs root.

Run it with target/python/bin/python; BIN names the folder of the binaries. tests/bench/figure.rs has the bounds.
"""

import argparse
import contextlib
import json
import random
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator

from system.up.takeover import IDLE_S, LEASE_S, ROUNDS, WORDS, Watch
from testbed.clusters.fleet import POSTGRES, Fleet
from testbed.clusters.units import Unit
from testbed.processes import signal_each
from testbed.waiting import wait_for

SHORT_LEASE_S = 5
# By figure: whether the lost unit leads, and the length of a lease.
LOSSES = {
    "lost_unit_s": (False, LEASE_S),
    "lost_leader_s": (True, LEASE_S),
    "lost_unit_short_lease_s": (False, SHORT_LEASE_S),
    "lost_leader_short_lease_s": (True, SHORT_LEASE_S),
}
STALLS_S = (4, 7)
STALLED = ("application", "unit", "leader", "database")


@contextlib.contextmanager
def three_units(lease_s: int = LEASE_S) -> Iterator[Fleet]:
    chosen = {} if lease_s == LEASE_S else {"LEASEHOLD__LEASE__DURATION": f"{lease_s}s"}
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, Fleet(folder, 3) as fleet:
        fleet.open()
        fleet.add(3, *WORDS, **chosen)
        fleet.await_shares()
        yield fleet


def choose(fleet: Fleet, leads: bool) -> Unit:
    leader = fleet.leader()
    return leader if leads else next(it for it in fleet.running() if it is not leader)


def rest() -> None:
    """A fault then comes at any moment between two renewals."""
    time.sleep(IDLE_S + random.uniform(0, IDLE_S))


def takeover_s(leads: bool, lease_s: int) -> float:
    with three_units(lease_s) as fleet:
        unit = choose(fleet, leads)
        watch = Watch(fleet, unit)
        rest()
        began = time.monotonic()
        fleet.network.unplug([unit.name])
        watch.await_new_owners()
        return time.monotonic() - began


def stalled_pids(fleet: Fleet, what: str) -> list[int]:
    if what == "database":
        return fleet.pids_on(POSTGRES)
    unit = choose(fleet, what == "leader")
    return [unit.application().pid] if what == "application" else fleet.pids_on(unit.name)


def moved_by_stall(fleet: Fleet, what: str, seconds: int) -> int:
    """How many shards have another owner or epoch after the stall."""
    before = fleet.stored_shards()
    pids = stalled_pids(fleet, what)
    rest()
    signal_each(pids, signal.SIGSTOP)
    time.sleep(seconds)
    signal_each(pids, signal.SIGCONT)

    time.sleep(LEASE_S)
    wait_for("all units to be ready", lambda: all(it.is_ready() for it in fleet.running()))
    fleet.await_shares()
    moved = sum(old != new for old, new in zip(before, fleet.stored_shards(), strict=True))
    print(f"the {what} stalls for {seconds} s: {moved} shards move", file=sys.stderr)
    return moved


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("figure", choices=(*LOSSES, "shards_moved_by_stalls"))
    figure = parser.parse_args().figure

    if figure in LOSSES:
        leads, lease_s = LOSSES[figure]
        times = [round(takeover_s(leads, lease_s), 2) for _ in range(ROUNDS)]
        print(f"{figure}: {times}", file=sys.stderr)
        print(json.dumps({"value": statistics.median(times), "baseline": lease_s}))
        return

    with three_units() as fleet:
        moved = [moved_by_stall(fleet, what, seconds) for what in STALLED for seconds in STALLS_S]
    print(json.dumps({"value": sum(moved), "baseline": len(moved)}))


if __name__ == "__main__":
    main()
