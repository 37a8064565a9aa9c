"""Show that a table of the user's own fills by itself, and that its faults reach no kind without it.

Each row has a cluster of its own: three units of `shard-manager up` with the defaults, on loopback. Callers, `status` and
SQL are the judges. Exit code 0: every row kept its bounds. The logs of a row that failed are kept. Needs PostgreSQL 15
and the Python under target.
"""

import argparse
import sys
from functools import partial

from chaos.tables.cluster import Service
from chaos.tables.faults import locked, trigger_raises, trigger_sleeps
from chaos.tables.rollouts import rollout
from chaos.up.demo import parse_rows
from testbed.rows import Finding, Judge, run_rows
from testbed.script import arguments, exit_on_signals

ROWS = {row.__name__.replace("_", "-"): row for row in (rollout, locked, trigger_raises, trigger_sleeps)}
TITLES = {name: row.__doc__ for name, row in ROWS.items()}


def play(options: argparse.Namespace, row: str, folder: str, findings: list[Finding]) -> None:
    with Service(folder, options.bin) as service:
        ROWS[row](service, Judge(row, findings), options)


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--objects", type=int, default=100_000, help="how many objects the row `rollout` has")
    parser.add_argument("--fault-seconds", type=float, default=60, help="how long the fault of another row lasts")
    options, titles = parse_rows(parser, TITLES)
    exit_on_signals()
    return run_rows(titles, partial(play, options), options.jobs, replay="make demo NAME=tables ROWS")


if __name__ == "__main__":
    sys.exit(main())
