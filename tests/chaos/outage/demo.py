"""Show that a failure costs only what failed. Each row does one fault to a cluster of its own.

Python hosts, three managers with witnesses, a gateway and PostgreSQL under Patroni run in network namespaces. Callers
through the gateway and the hosts' own journal are the judges. Exit code 0: every row kept its bounds. The logs of a row
that failed are kept. Needs root, ip, iptables, etcd, PostgreSQL 15, Patroni, and the Python of target/python.
"""

import argparse
import sys
from functools import partial

from chaos.outage.cluster import STORES, OutageCluster
from chaos.outage.dns import NamedCluster
from chaos.outage.rows import GROUPS, asynchronous_failover, demoted_primary
from chaos.outage.timelines import ROWS as TIMELINE_ROWS
from chaos.outage.timelines import AsynchronousPair
from chaos.outage.trial import Trial
from chaos.outage.zone import CLUSTERS as ZONE_CLUSTERS
from testbed.rows import Finding, run_rows
from testbed.script import arguments, exit_on_signals

ROWS = {row.__name__.replace("_", "-"): row for group in GROUPS.values() for row in group}
CLUSTERS = {"slow-dns": NamedCluster, **ZONE_CLUSTERS}


def title(row: str) -> str:
    return ROWS[row].__doc__.splitlines()[0]


def play(options: argparse.Namespace, row: str, folder: str, findings: list[Finding]) -> None:
    options.shards = 64 if row == "short" else 1024
    store = AsynchronousPair if ROWS[row] in TIMELINE_ROWS else None
    with CLUSTERS.get(row, OutageCluster)(options, folder, store) as cluster:
        cluster.start_control_plane()
        trial = Trial(row, cluster, findings)
        ROWS[row](trial)
        trial.finish()


def chosen(parser: argparse.ArgumentParser, options: argparse.Namespace) -> list[str]:
    impossible = (asynchronous_failover, demoted_primary, *TIMELINE_ROWS, *GROUPS["zones"])
    impossible = impossible if options.store == "etcd" else ()
    possible = {name: row for name, row in ROWS.items() if row not in impossible}
    words = " ".join(options.rows).replace(",", " ").split() or ["outages"]
    if unknown := [word for word in words if word not in possible | GROUPS]:
        parser.error(f"there is no row {unknown[0]} on {options.store}; choose from {', '.join(possible | GROUPS)}")
    grouped = [row for word in words for row in GROUPS.get(word, ())]
    return [name for name, row in possible.items() if name in words or row in grouped]


def main() -> int:
    parser = arguments(__doc__)
    parser.epilog = "rows:\n" + "\n".join(f"  {row:22} {title(row)}" for row in ROWS)
    parser.add_argument("rows", nargs="*", help="rows, or the groups `outages` (the default), `witnesses` and `zones`")
    parser.add_argument("--store", choices=STORES, default="postgres", help="where the managers keep their state")
    parser.add_argument("--jobs", type=int, choices=range(1, 9), default=2, help="how many rows run at once")
    parser.add_argument("--no-witnesses", dest="witnesses", action="store_false", help="see what plain leases cost")
    options = parser.parse_args()
    exit_on_signals()
    return run_rows({row: title(row) for row in chosen(parser, options)}, partial(play, options), options.jobs)


if __name__ == "__main__":
    sys.exit(main())
