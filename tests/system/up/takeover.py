"""Measures a time of takeover for `make bench`, and prints it as one JSON line. The baseline is the lease.

Run it with target/python/bin/python; BIN names the folder of the binaries. tests/bench/figure.rs has the bounds.
"""

import argparse
import json
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from system.up.programs import APP, KEY, about, key_in, key_of
from testbed.calls import call
from testbed.clusters.units import SHARDS, LocalUnits, Unit, Units
from testbed.processes import Process, descendants
from testbed.stores.postgres import postgres_server, postgres_url
from testbed.waiting import wait_for

ROUNDS, LEASE_S = 5, 9
# One key is called for so many of the unit's shards.
SAMPLE_EVERY = 20
POLL_S = 0.05
# The kill hits a cluster that has come to rest.
IDLE_S = 2
WORDS = (*KEY, "--key", "query:who", *APP)


def freeze(unit: Unit) -> list[Process]:
    """Stops all its processes, so that none can report the end of another. Parents come before their children."""
    processes = [unit, *map(unit.group.adopt, descendants(unit.pid))]
    for process in processes:
        process.freeze()
    return processes


def kill(processes: list[Process]) -> None:
    for process in reversed(processes):
        process.kill()


def restart(units: LocalUnits, unit: Unit) -> None:
    kill(freeze(unit))
    units.up(unit.name, *WORDS, **dict.fromkeys(units.defaults(unit.name)) | unit.variables)


def has_second_attempt(units: LocalUnits) -> bool:
    return any("attempt 2 has counted" in it.output() for it in units.running())


def start_task(units: LocalUnits, unit: Unit) -> None:
    assert call(unit.public, f"GET /task?who={key_of(units, unit)}").value == "done"
    unit.await_output("attempt 1 has counted")


class Watch:
    """Calls some keys of one unit through another."""

    def __init__(self, units: Units, unit: Unit) -> None:
        self.other = next(it for it in units.running() if it is not unit)
        self.old_pid = about(unit)["pid"]
        shards = [it["shard"] for it in units.assignments() if it["address"] == unit.address("application")]
        self.keys = [key_in({shard}, units.shards) for shard in shards[::SAMPLE_EVERY]]
        assert self.keys and not any(map(self.is_taken_over, self.keys))

    def is_taken_over(self, key: str) -> bool:
        answer = call(self.other.public, f"GET /visits/{key}")
        return answer.status == 200 and answer.value["pid"] != self.old_pid

    def await_new_owner(self, key: str) -> None:
        wait_for(f"a new owner of {key}", lambda: self.is_taken_over(key), POLL_S)

    def await_new_owners(self) -> None:
        with ThreadPoolExecutor(len(self.keys)) as threads:
            list(threads.map(self.await_new_owner, self.keys))


def measure(units: LocalUnits, figure: str) -> float:
    """The leader is hit, so an election is part of the time."""
    units.await_start(*(units.up(name, *WORDS, LEASEHOLD__REBALANCE__SETTLE=None) for name in "abc"))
    unit = units.leader()
    watch = Watch(units, unit)
    if figure == "task_takeover_s":
        start_task(units, unit)
    time.sleep(IDLE_S)
    began = time.monotonic()
    if figure == "orphan_takeover_s":
        units.adopt_children(unit)
        unit.kill()
    else:
        restart(units, unit)
    watch.await_new_owners()
    if figure == "task_takeover_s":
        began = time.monotonic()
        wait_for("the second attempt", lambda: has_second_attempt(units), POLL_S)
    return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("figure", choices=("orphan_takeover_s", "restart_takeover_s", "task_takeover_s"))
    figure, times = parser.parse_args().figure, []
    with postgres_server() as server:
        for _ in range(ROUNDS):
            store = postgres_url(server.port, server.create_database())
            with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, LocalUnits(folder, store, shards=SHARDS) as units:
                times.append(measure(units, figure))
            print(f"{figure}: {times[-1]:.2f}", file=sys.stderr)
    print(json.dumps({"value": round(statistics.median(times), 2), "baseline": LEASE_S}))


if __name__ == "__main__":
    main()
