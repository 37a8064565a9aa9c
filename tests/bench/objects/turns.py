"""Turns and reads of many keys, against plain SQL, and the memory that they need."""

import contextlib
import re
import time
from pathlib import Path

from bench import CONNECTIONS, KEYS, Bench, Figure, Server
from rounds import Side, check_stored, compare, wrk
from slow_commits import slow_commits

from testbed.processes import Process
from testbed.waiting import wait_for

# A small pool needs less processor time, but slow commits can use it up. The large one never makes a request wait.
SMALL_POOL, LARGE_POOL = 16, CONNECTIONS
MANY_KEYS = 1_000_000
OBJECTS, COUNTERS = "SELECT key, (state->>'n')::int FROM objects", "SELECT key, n FROM counters"


def start(bench: Bench, *pools: int) -> list[Server]:
    """The service with objects, and then one with SQL for each size of pool. Each counter is at 1."""
    bench.database.sql("CREATE TABLE counters (key text PRIMARY KEY, n int NOT NULL)")
    services = [*bench.start_executors("service"), *(bench.start("sql", size) for size in pools)]
    for service in services[:2]:
        assert all(service.ask(f"POST /counters/{key}") == {"n": 1} for key in range(KEYS))
    return services


def increments(bench: Bench, service: Server, query: str) -> int:
    """How many were stored since `start`, once the service reads what the rows say."""

    def reads_match_rows() -> bool:
        return all(service.ask(f"GET /counters/{key}") == {"n": n} for key, n in bench.database.sql(query))

    wait_for("reads to match the rows", reads_match_rows)
    counts = [n for _, n in bench.database.sql(query)]
    assert len(counts) == KEYS, len(counts)
    return sum(counts) - KEYS


def writes(bench: Bench, *, slow: bool) -> Figure:
    """Increments a second with objects, against upserts with the better pool."""
    services = start(bench, SMALL_POOL, LARGE_POOL)
    names = ("objects", f"SQL with a pool of {SMALL_POOL}", f"of {LARGE_POOL}")
    sides = [Side(name, wrk(it, "POST /counters/", KEYS)) for name, it in zip(names, services, strict=True)]
    with slow_commits(bench, "objects", "counters") if slow else contextlib.nullcontext():
        figure = compare(bench, *sides)
    check_stored(increments(bench, services[0], OBJECTS), sides[0])
    check_stored(increments(bench, services[1], COUNTERS), *sides[1:])
    return figure


def reads(bench: Bench) -> Figure:
    """Reads a second with objects, against SELECT."""
    objects, sql = start(bench, SMALL_POOL)
    sides = Side("objects", wrk(objects, "GET /counters/", KEYS)), Side("SQL", wrk(sql, "GET /counters/", KEYS))
    figure = compare(bench, *sides)
    assert increments(bench, objects, OBJECTS) == increments(bench, sql, COUNTERS) == 0
    return figure


def resident_mib(service: Process) -> list[float]:
    """Of the application and of its holder."""
    texts = [Path(f"/proc/{pid}/status").read_text() for pid in (service.pid, *service.children())]
    return [round(int(re.search(r"VmRSS:\s*(\d+)", it)[1]) / 1024, 1) for it in texts]


def memory_growth(bench: Bench) -> Figure:
    """MiB of application and holder after all keys were written, against after a tenth of them."""
    [service], step, sizes = bench.start_executors("service"), bench.scaled(MANY_KEYS // 10), []
    began = time.monotonic()
    for first in range(0, 10 * step, step):
        service.ask(f"POST /fill/{first}/{first + step}")
        sizes.append(resident_mib(service))
    bench.say(f"{time.monotonic() - began:.0f} s; MiB of application and holder after each {step:,} keys: {sizes}")
    assert bench.value("SELECT count(*) FROM objects WHERE state->>'n' = '1'") == 10 * step
    return Figure(sum(sizes[-1]), sum(sizes[0]))
