"""A service that gets more calls than it can serve, or thousands of long polls at once."""

import contextlib
import statistics
import time
from collections.abc import Iterator

import deployed
from bench import HERE, KEYS, Bench, Figure, Server

from testbed.balancers import Balancer, run_nginx
from testbed.commands import run
from testbed.paths import NODE, PYTHON
from testbed.ports import free_address, free_port
from testbed.workloads.crowds import SERVED, Crowd, allow_many_sockets

FEW_CALLERS, FLOOD = 30, 3000
CAPACITY_S, FLOOD_S = 15, 25
# These first seconds do not count: connections open, and a flood has no backlog yet.
LEAD_S = 5
POLLS, ROUNDS = 4000, 5

NGINX = """
events {{ worker_connections 16384; }}
http {{
  upstream copies {{ {servers} keepalive 64; }}
  server {{
    listen {address} backlog=4096;
    location / {{ proxy_pass http://copies; proxy_http_version 1.1; proxy_set_header Connection ""; }}
  }}
}}
"""


@contextlib.contextmanager
def set_up(language: str, scale: float, units: int = deployed.UNITS) -> Iterator[Bench]:
    """Python runs without uvloop. Its own loop accepts all connections at once, which is the harder case."""
    allow_many_sockets()
    with deployed.start_units(language, scale, program="computing", units=units, python=PYTHON) as bench:
        yield bench


def behind_nginx(bench: Bench, addresses: list[str]) -> str:
    address = free_address()
    text = NGINX.format(address=address, servers="".join(f"server {it} max_fails=0;" for it in addresses))
    return Balancer(run_nginx(bench.world, text), address).await_listening().address


def served_per_s(bench: Bench, addresses: list[str], path: str, callers: int, seconds: int) -> float:
    with Crowd(bench.world, "callers", callers, addresses, path, KEYS) as crowd:
        time.sleep(LEAD_S + seconds)
        counts = crowd.counts(seconds)
    bench.say(f"{callers} callers in {seconds} s: {dict(counts)}")
    return counts[SERVED] / seconds


def flood_against_capacity(bench: Bench, addresses: list[str], path: str) -> Figure:
    """Calls a second that are answered in time."""
    capacity = served_per_s(bench, addresses, path, FEW_CALLERS, bench.scaled(CAPACITY_S))
    return Figure(served_per_s(bench, addresses, path, bench.scaled(FLOOD), bench.scaled(FLOOD_S)), capacity)


def flood_of_units(bench: Bench) -> Figure:
    epochs = "SELECT sum(epoch) FROM leasehold.shards"
    before = bench.value(epochs)
    figure = flood_against_capacity(bench, [it.public for it in bench.world.running()], "/any/k{}/compute")
    bench.say(f"{bench.value(epochs) - before} moves of shards")
    return figure


def flood_of_copies(bench: Bench) -> Figure:
    """Each copy computes for as long as the method does, and then makes one upsert."""
    allow_many_sockets()
    bench.database.sql("CREATE TABLE public.counters (key text PRIMARY KEY, n int NOT NULL)")
    program = deployed.command(bench.language, "sql", PYTHON)
    ports = [free_port() for _ in range(deployed.UNITS)]
    copies = [Server(bench.world, f"sql-{port}", [*program, port, bench.store, 16], port).address for port in ports]
    return flood_against_capacity(bench, [behind_nginx(bench, copies)], "/computed/k{}")


def long_polls(bench: Bench) -> Figure:
    """The median milliseconds until one application has all of a burst, through its gateway and through nginx."""
    [unit] = bench.world.running()
    took: dict[str, list[int]] = {unit.public: [], behind_nginx(bench, [unit.address("application")]): []}
    for _ in range(bench.scaled(ROUNDS)):
        for address, times in took.items():
            times.append(int(run(NODE, HERE / "burst.mjs", f"http://{address}", bench.scaled(POLLS))))

    ours, theirs = took.values()
    bench.say(f"milliseconds through the gateway {ours}, through nginx {theirs}")
    return Figure(statistics.median(ours), statistics.median(theirs))
