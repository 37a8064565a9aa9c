"""Plant a panic in each kind of actor that a layout runs, in real processes under load. Each row is a layout.

Where the actor is restarted, its process must live, and no shard may change its owner. Where it is not, the process must
abort, and its shards must be served within a lease and a second, counted from when a leader serves. Another second is
allowed for the pause between calls. Callers and the stores are the judges: no acknowledged write may be lost.

Exit code 0: every row kept its bounds. The logs of a row that failed are kept. Needs binaries with the Cargo feature
`planted-panics`, and etcd. The row `up` also needs root, ip, iptables, HAProxy and PostgreSQL 15.
"""

import argparse
import sys
from functools import partial

from chaos.supervision.agents import OneManager, ThreeManagers
from chaos.supervision.units import Units
from chaos.up.cluster import Shop
from chaos.up.demo import parse_rows
from testbed.clusters.agents import AgentCluster
from testbed.clusters.standbys import HaCluster
from testbed.priority import high_priority
from testbed.rows import Finding, Judge, run_rows
from testbed.script import exit_on_signals
from testbed.workloads.story import counting_arguments

TITLES = {
    "sqlite": "One manager on SQLite, and four executors of agents.",
    "etcd": "Three managers on etcd, and five executors of agents.",
    "up": "Three units of `up` on PostgreSQL.",
}
# The load ends with a whole pass over its text, so a short run needs a short text.
SHORT_LOAD = {"text": "/usr/share/common-licenses/BSD", "shards": 12, "concurrency": 4, "invocations": 500}


def play(options: argparse.Namespace, row: str, folder: str, findings: list[Finding]) -> None:
    if row == "up":
        with Shop(folder, options.bin) as shop:
            Units(row, shop, findings, options.short).play()
    elif row == "etcd":
        with high_priority(), HaCluster(options, folder) as cluster:
            ThreeManagers(cluster, options, Judge(row, findings)).play()
    else:
        with high_priority(), AgentCluster(options, folder) as cluster:
            OneManager(cluster, options, Judge(row, findings)).play()


def main() -> int:
    parser = counting_arguments(__doc__)
    parser.add_argument(
        "--short", action="store_true", help="fewer panics, a lighter load, and no outage of the database"
    )
    parser.set_defaults(invocations=10_000)  # about as many as are counted while the panics last
    if parser.parse_known_args()[0].short:
        parser.set_defaults(**SHORT_LOAD)

    options, titles = parse_rows(parser, TITLES)
    exit_on_signals()
    return run_rows(titles, partial(play, options), options.jobs)


if __name__ == "__main__":
    sys.exit(main())
