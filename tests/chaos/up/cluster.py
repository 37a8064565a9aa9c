"""The machines of `make demo NAME=up`: PostgreSQL, HAProxy, and room for six units."""

import csv
import shlex
from collections.abc import Sequence
from pathlib import Path

from xxhash import xxh3_64_intdigest

from testbed import calls
from testbed.checks import say
from testbed.clusters.units import POLL_S, PUBLIC_PORT, NetworkUnits, Unit
from testbed.paths import PYTHON, ROOT
from testbed.processes import Child
from testbed.stores.postgres import DATABASE, ROLE, PostgresServer
from testbed.waiting import wait_for

MANY_MACHINES = tuple(f"unit-{number}" for number in range(1, 13))
MACHINES = MANY_MACHINES[:6]
POSTGRES, BALANCER = "postgres", "balancer"
STATS_PORT = 8404
# Units work in the folder of the examples, as they would in their image.
IN_EXAMPLES = ["env", "-C", str(ROOT / "clients/python/examples")]
SHOP = (PYTHON, "-m", "shop.server")
SHOP_TABLES = ROOT / "clients/python/examples/shop/tables.sql"

# It repeats nothing, and says where a request went. A 503 of its own means that no unit got the request.
HAPROXY = """
global
  nbthread 1
  maxconn 1000
defaults
  mode http
  retries 0
  http-reuse always
  timeout connect 2s
  timeout client 60s
  timeout server 40s
  timeout tunnel 1h
listen stats
  bind {host}:{stats_port}
  stats enable
  stats uri /
listen shop
  bind {host}:80
  balance roundrobin
  option httpchk GET /readyz
  default-server check inter 1s fall 2 rise 1
  http-error status 503 content-type text/plain string undelivered hdr Undelivered yes
  http-after-response set-header Unit %[srv_name]
"""


def run_path(program: Path) -> tuple[object, ...]:
    """Started so, a program imports the packages in its working folder."""
    return PYTHON, "-c", "import runpy, sys; runpy.run_path(sys.argv[1], run_name='__main__')", program


def variant(name: str) -> tuple[object, ...]:
    """A release of shop.py."""
    return *run_path(Path(__file__).resolve().with_name("shop.py")), name


class Site(NetworkUnits):
    """HAProxy before `machines` for units. `others` are further machines, which it does not know."""

    def __init__(self, folder: str, binaries: str | Path, *others: str, machines: Sequence[str] = MACHINES) -> None:
        super().__init__(folder, (*others, BALANCER, *machines), binaries)
        self.backends = machines
        self.front = f"{self.host(BALANCER)}:80"

    def start_balancer(self) -> None:
        servers = "".join(f"  server {name} {self.host(name)}:{PUBLIC_PORT}\n" for name in self.backends)
        (file := self.folder / "haproxy.cfg").write_text(
            HAPROXY.format(host=self.host(BALANCER), stats_port=STATS_PORT) + servers
        )
        balancer = Child(self, BALANCER, ["/usr/sbin/haproxy", "-db", "-f", file])
        stats = f"{self.host(BALANCER)}:{STATS_PORT}"
        wait_for("HAProxy", lambda: balancer.must_run() or calls.passes(stats, "/;csv"))

    def in_rotation(self) -> set[str]:
        """The units to which HAProxy sends requests."""
        lines = csv.DictReader(calls.page(f"{self.host(BALANCER)}:{STATS_PORT}", "/;csv").splitlines())
        return {it["svname"] for it in lines if it["svname"] in self.backends and it["status"].startswith("UP")}

    def await_rotation(self, *units: Unit) -> None:
        for unit in units:
            unit.await_ready()
        wait_for("HAProxy to notice", lambda: self.in_rotation() >= {it.name for it in units}, POLL_S)

    def owners(self) -> list[str | None]:
        """The unit of each shard."""
        units = {it.address("application"): it.name for it in self.units.values()}
        return [units.get(it["address"]) for it in self.assignments()]

    def shard_of(self, key: str) -> int:
        return xxh3_64_intdigest(key.encode()) % self.shards


class Shop(Site):
    def __init__(self, folder: str, binaries: str | Path) -> None:
        super().__init__(folder, binaries, POSTGRES)
        self.database = PostgresServer(self, "fsync=off")  # The disk is shared, and the database never crashes.
        self.store = f"postgres://{ROLE}@{self.database.host}:{self.database.port}/{DATABASE}"

    def launcher(self, name: str) -> list[str]:
        return [*self.on_host(name), *IN_EXAMPLES]

    def start_database_and_balancer(self) -> None:
        self.database.start()
        self.database.sql(SHOP_TABLES.read_text())
        self.start_balancer()

    def start(self, machine: str, application: tuple[object, ...] = SHOP, *flags: str, name: str = "shop") -> Unit:
        words = ["--name", name, "--store", self.store, *flags, *(("--", *application) if application else ())]
        say(f"{machine}$ shard-manager up {shlex.join(map(str, words)).replace(f'{ROOT}/', '')}")
        return self.up(machine, *words)
