"""A service as the README deploys it: three units of `up`, beside three stateless copies on plain SQL."""

import contextlib
import os
import re
import statistics
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Self

import latency
from bench import HERE, KEYS, SHARDS, Bench, Figure, Server
from rounds import ROUND_S, Side, check_stored, compare, wrk_each

from testbed.calls import call, connect
from testbed.clusters.units import LocalUnits
from testbed.paths import BIN, NODE, ROOT
from testbed.ports import free_port
from testbed.processes import descendants
from testbed.stores.postgres import PostgresServer
from testbed.stores.sql import Postgres
from testbed.waiting import wait_for

UNITS, CONNECTIONS_EACH = 3, 21
# Node.js goes on compiling its hot paths for over half a minute.
WARM_UP_S = {"python": 4, "node": 40, "rust": 4}
# `make bench` installs it if there is micromamba. Before 24, Node.js calls a hook for each promise of a request.
NODE_26 = ROOT / "target/node-bench/bin/node"
BENCH_NODE = Path(os.environ.get("BENCH_NODE", NODE_26 if NODE_26.exists() else NODE))
PYTHON = ROOT / "target/python-bench/bin/python"
PROGRAMS = HERE / "programs"
# Extra sessions are closed within the first of these.
SETTLE_S, IDLE_S = 15, 30
SESSIONS = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"


def command(language: str, program: str, python: Path = PYTHON, programs: Path = PROGRAMS) -> list[object]:
    return {
        "python": [python, programs / f"{program}.py"],
        "node": [BENCH_NODE, programs / f"{program}.mjs"],
        "rust": [BIN / "examples/bench-counters"],
    }[language]


@contextlib.contextmanager
def start_units(
    language: str,
    scale: float,
    *settings: str,
    program: str,
    units: int = UNITS,
    venv: Path | None = None,
    programs: Path = PROGRAMS,
    python: Path = PYTHON,
    tables: str = "",
) -> Iterator[Bench]:
    """They run one of `programs`. `venv` has a Python package and binaries to use instead of the checkout's.

    `tables` is SQL that runs before they start.
    """
    python, binaries = (venv / "bin/python", venv / "bin") if venv else (python, BIN)
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, LocalUnits(folder, "", shards=SHARDS) as world:
        (server := PostgresServer(world, *settings)).start()
        world.store, world.bin = server.url, binaries
        if tables:
            server.sql(tables)
        os.sync()  # Or the first commits would wait for the files of initdb.
        words = ("--key", "path:/keyed/{key}", "--", *command(language, program, python, programs))
        world.await_start(*[world.up(f"unit-{number}", *words) for number in range(units)])
        with contextlib.closing(Postgres(world.store)) as database:
            assert database.sql("SHOW fsync") == database.sql("SHOW synchronous_commit") == [("on",)]
            yield Bench(world, language, world.store, database, scale)


@contextlib.contextmanager
def set_up(language: str, scale: float, *settings: str, units: int = UNITS, venv: Path | None = None) -> Iterator[Bench]:
    """Units that serve counters. Each of the keys has been called once."""
    with start_units(language, scale, *settings, program="unit", units=units, venv=venv) as bench:
        fill(bench.world.running()[0].public)
        yield bench


def fill(address: str) -> None:
    with contextlib.closing(connect(address)) as connection:
        assert all(call(connection, f"POST /any/k{key}/add").value == 1 for key in range(KEYS))


def start_stateless(bench: Bench, name: str = "stateless") -> list[str]:
    bench.database.sql("CREATE TABLE public.plain (key text PRIMARY KEY, n int)")
    program, ports = command(bench.language, name), [free_port() for _ in range(UNITS)]
    copies = [Server(bench.world, f"sql-{port}", [*program, port, bench.store], port).address for port in ports]
    fill(copies[0])
    return copies


def cpu_seconds(root: int | None = None) -> Counter[str]:
    """Of `root` and its descendants, or of what this process has started. Children that have ended count for their parent."""
    seconds = Counter()
    for pid in [root, *descendants(root)] if root else descendants(os.getpid()):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name, _, rest = Path(f"/proc/{pid}/stat").read_text().partition("(")[2].rpartition(")")
            seconds[name] += sum(map(int, rest.split()[11:15])) / os.sysconf("SC_CLK_TCK")
    return seconds


class Measured(Side):
    """A side whose rounds last until all messages have arrived. It notes the CPU time of a request."""

    def __init__(self, bench: Bench, name: str, addresses: list[str], path: str, keys: int, each: int) -> None:
        super().__init__(name, self.round)
        self.bench, self.requests = bench, wrk_each(addresses, each, f"POST {path}", keys)
        self.costs: list[dict[str, float]] = []

    def warm_up(self, share: float = 1) -> Self:
        """Sides that run the same program can share the time."""
        self.calls.append(self.round(self.bench.scaled(round(share * WARM_UP_S[self.bench.language])))[0])
        return self

    def round(self, seconds: int) -> tuple[int, float]:
        before, (calls, took) = cpu_seconds(), self.requests(seconds)
        ended = time.monotonic()
        wait_for("all messages", lambda: not self.bench.value("SELECT EXISTS (TABLE messages)"), 0.01)
        took += time.monotonic() - ended
        self.costs.append({name: 1e6 * it / calls for name, it in (cpu_seconds() - before).items()})
        return calls, took

    def cpu_us(self, program: str) -> float:
        return statistics.median(it.get(program, 0) for it in self.costs[1 - len(self.rates) :])


def on_units(bench: Bench, name: str, path: str, keys: int = KEYS) -> Measured:
    return Measured(bench, name, [it.public for it in bench.world.running()], path, keys, CONNECTIONS_EACH)


def compare_costs(bench: Bench, *sides: Measured, round_s: int = ROUND_S) -> Figure:
    figure = compare(bench, *sides, round_s=round_s)
    for side in sides:
        bench.say(f"µs of CPU, {side.name}: " + ", ".join(f"{it} {side.cpu_us(it):.0f}" for it in sorted(side.costs[-1])))
    return figure


def total(bench: Bench, prefix: str) -> int:
    return bench.value("SELECT sum(state::text::int) FROM objects WHERE starts_with(key, $1)", prefix)


def writes(bench: Bench) -> dict[str, Figure]:
    """The figures of writes share their processes, which take long to warm up."""
    copies = start_stateless(bench)
    return write_rates(bench, copies) | {"deployed_latency_vs_sql": write_latency(bench, copies)}


def write_rates(bench: Bench, copies: list[str]) -> dict[str, Figure]:
    """Requests a second, and the microseconds of CPU that each costs the database."""
    method, keyed = on_units(bench, "method", "/any/k{}/add"), on_units(bench, "with --key", "/keyed/k{}/add")
    upsert = Measured(bench, "upsert", copies, "/any/k{}/add", KEYS, CONNECTIONS_EACH)
    transaction = Measured(bench, "transaction", copies, "/any/k{}/transact", KEYS, CONNECTIONS_EACH)
    compare_costs(bench, *(it.warm_up(0.5) for it in (method, upsert, keyed, transaction)), round_s=2 * ROUND_S)
    hot = on_units(bench, "one key", "/keyed/k{}/add", 1)
    hot_row = Measured(bench, "one row", copies, "/any/k{}/transact", 1, CONNECTIONS_EACH)
    compare_costs(bench, hot, hot_row)
    check_stored(total(bench, "k") - KEYS, method, keyed, hot)
    check_stored(bench.value("SELECT sum(n) FROM public.plain") - KEYS, upsert, transaction, hot_row)
    return {
        "deployed_write_vs_sql": Figure(method.median, upsert.median),
        "deployed_keyed_write_vs_sql": Figure(keyed.median, upsert.median),
        "deployed_write_vs_transaction": Figure(keyed.median, transaction.median),
        "deployed_unkeyed_write_vs_transaction": Figure(method.median, transaction.median),
        "deployed_hot_key_vs_transaction": Figure(hot.median, hot_row.median),
        "database_cpu_vs_upsert": Figure(method.cpu_us("postgres"), upsert.cpu_us("postgres")),
    }


def write_latency(bench: Bench, copies: list[str]) -> Figure:
    """The median milliseconds of a method and of an upsert while calls are few. It prints those of busier times."""
    sides = {
        "upsert": [f"http://{it}/any" for it in copies],
        "method": [f"http://{it.public}/any" for it in bench.world.running()],
        "with --key": [f"http://{it.public}/keyed" for it in bench.world.running()],
    }
    for arrivals in (latency.BESIDE_SLOW, latency.BUSY):
        latency.medians(bench, sides, arrivals)
    quiet = latency.medians(bench, sides, latency.QUIET)
    return Figure(quiet["method"], quiet["upsert"])


def reads(bench: Bench, way: str) -> Figure:
    """Requests a second."""
    path = f"/{way}/k{{}}/read"
    plain = Measured(bench, "SQL", start_stateless(bench), path, KEYS, CONNECTIONS_EACH).warm_up()
    return compare_costs(bench, on_units(bench, "objects", path).warm_up(), plain)


def pair_against_hot_key(bench: Bench) -> Figure:
    """Messages a second that one object sends to one other, until they have arrived. No sender may be refused."""
    pair, hot = on_units(bench, "one pair", "/keyed/pair{}/send", 1), on_units(bench, "one key", "/keyed/hot{}/add", 1)
    figure = compare_costs(bench, pair.warm_up(), hot.warm_up())
    wait_for("the last messages", lambda: total(bench, "to-pair") == total(bench, "pair"))
    check_stored(total(bench, "to-pair"), pair)
    return figure


def idle_sessions(bench: Bench) -> Figure:
    """The median after a burst of calls. The baseline is the most, which counts sessions that last a moment."""
    on_units(bench, "a burst", "/any/k{}/add").warm_up()
    time.sleep(SETTLE_S)
    counts = [time.sleep(0.1) or bench.value(SESSIONS) for _ in range(10 * bench.scaled(IDLE_S))]
    return Figure(statistics.median(counts), max(counts))


def idle_statements(bench: Bench) -> Figure:
    """Statements a second in the server's log. The baseline is the number of units."""
    log, seconds = bench.world.processes["postgres"].log, bench.scaled(2 * IDLE_S)
    bench.database.sql("ALTER SYSTEM SET log_statement = 'all'")
    bench.database.sql("SELECT pg_reload_conf()")
    time.sleep(SETTLE_S)
    start = log.stat().st_size
    time.sleep(seconds)
    statements = Counter(re.findall(r"LOG: +(?:statement|execute [^:]*): (.{0,70})", log.read_bytes()[start:].decode()))
    for text, count in statements.most_common(15):
        bench.say(f"{count / seconds:.1f} a second: {text}")
    return Figure(statements.total() / seconds, UNITS)


def holder_memory(bench: Bench) -> Figure:
    """Resident MiB of the idle holder of a single unit. The baseline is its application."""
    time.sleep(SETTLE_S)
    [unit] = bench.world.running()
    application = unit.application()
    [holder] = application.children()
    statuses = (Path(f"/proc/{pid}/status").read_text() for pid in (holder, application.pid))
    return Figure(*(int(re.search(r"VmRSS:\s+(\d+) kB", it)[1]) / 1024 for it in statuses))
