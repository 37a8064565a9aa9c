"""What every figure of objects starts from: a manager, PostgreSQL with fsync, and the programs of one language."""

import contextlib
import math
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from testbed.calls import call, succeeds
from testbed.clusters.local import LocalCluster
from testbed.clusters.units import LocalUnits
from testbed.paths import NODE, ROOT
from testbed.ports import free_port
from testbed.processes import Child
from testbed.stores.postgres import postgres_server
from testbed.stores.sql import Postgres
from testbed.waiting import wait_for

HERE = Path(__file__).resolve().parent
LANGUAGES = ("python", "node")
# The manager's defaults.
SHARDS, LEASE = 1024, 60
KEYS, CONNECTIONS = 1000, 64
# What the programs append to a log.
LINE = "0123456789" * 10
INSTALL_S = 600


class Figure(NamedTuple):
    value: float
    baseline: float


def ratio(figure: Figure) -> float:
    return figure.value / figure.baseline


def npm_project(name: str) -> Path:
    """Copies this folder into target/, and installs its pinned packages unless they are there."""
    installed = ROOT / "target" / name
    shutil.copytree(HERE / name, installed, dirs_exist_ok=True)

    wanted = (installed / "package-lock.json").read_text()
    stamp = installed / "node_modules/.installed"
    if not stamp.exists() or stamp.read_text() != wanted:
        command = [ROOT / "scripts/node-env.sh", "npm", "ci", "--prefer-offline"]
        subprocess.run(command, cwd=installed, stdout=sys.stderr, check=True, timeout=INSTALL_S)
        stamp.write_text(wanted)
    return installed


class Server(Child):
    """A process that serves HTTP, and answers `GET /ready` once it does."""

    def __init__(self, world: LocalCluster, name: str, command: Iterable[object], port: int) -> None:
        super().__init__(world, name, command)
        self.address = f"127.0.0.1:{port}"
        wait_for(f"{name} to serve", lambda: self.must_run() or succeeds(self.address, "GET /ready"), 0.05)

    def ask(self, request: str) -> Any:
        return call(self.address, request).value


class Bench(NamedTuple):
    """A manager and an empty database for one language."""

    world: LocalCluster | LocalUnits
    language: str
    store: str
    database: Postgres
    scale: float

    def scaled(self, size: int) -> int:
        return math.ceil(size * self.scale)

    def start(self, program: str, *arguments: object) -> Server:
        """Starts one of programs/. Each takes its port and the store first."""
        path, port = HERE / "programs" / program, free_port()
        command = [sys.executable, "-B", f"{path}.py"] if self.language == "python" else [NODE, f"{path}.mjs"]
        return Server(self.world, program, [*command, port, self.store, *arguments], port)

    def start_executors(self, program: str, count: int = 1) -> list[Server]:
        """Returns when they serve equal parts of all shards."""
        executors = [self.start(program, self.world.manager_grpc) for _ in range(count)]
        wait_for("every shard", lambda: all(it.ask("GET /held") == SHARDS // count for it in executors), 0.05)
        return executors

    def start_worker(self) -> Server:
        return self.start("worker", self.world.manager_grpc)

    def value(self, query: str, *values: object) -> Any:
        """Of a query with one row and one column."""
        [(value,)] = self.database.sql(query, *values)
        return value

    def say(self, text: str) -> None:
        print(f"{self.language}: {text}", file=sys.stderr)

    def percentiles(self, what: str, delays_ms: Iterable[float]) -> Figure:
        """The 99th percentile, with the median as its baseline."""
        late = sorted(delays_ms)
        assert late[0] >= 0, f"one of the {what} came {-late[0]} ms early"
        p99, median = late[len(late) * 99 // 100], statistics.median(late)
        self.say(f"{len(late):,} {what}; median {median:.1f} ms, p99 {p99:.1f}, worst {late[-1]:.1f}")
        return Figure(p99, median)


@contextlib.contextmanager
def set_up(language: str, scale: float, *settings: str) -> Iterator[Bench]:
    """The settings are PostgreSQL's."""
    with postgres_server(*settings) as server, tempfile.TemporaryDirectory(prefix="leasehold-") as folder:
        world, store = LocalCluster(Path(folder)), server.url
        try:
            # A second executor gets its shards in one pass.
            world.cluster(SHARDS, f"rebalance.max_moves_per_pass={SHARDS}", lease=LEASE)
            os.sync()  # Or the first commits would wait for the files of initdb.
            with contextlib.closing(Postgres(store)) as database:
                assert database.sql("SHOW fsync") == database.sql("SHOW synchronous_commit") == [("on",)]
                yield Bench(world, language, store, database, scale)
        except Exception:
            with contextlib.redirect_stdout(sys.stderr):
                world.print_logs(20)
            raise
        finally:
            world.end()
