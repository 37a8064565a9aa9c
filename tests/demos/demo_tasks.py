#!/usr/bin/env python3
"""Show that slow work outlives a deployment. Each row does one thing to a cluster of its own.

The example `conversation` runs as three units of `shard-manager up` behind HAProxy, with 100 answers of 10 s. Callers,
the model's mock, SQL and Chromium are the judges. Exit code 0: every row kept its bounds. The logs of a row that failed
are kept. It needs what demo_up.py needs, and Chromium for all rows but `short`.
"""

import argparse
import sys
from functools import partial

from demo_tasks_cluster import Service
from demo_tasks_rows import ALL, old_release, short
from demo_tasks_trial import TasksTrial
from demo_up import parse_rows
from ledger_release import release

from testbed.rows import Finding, run_rows
from testbed.script import arguments, exit_on_signals

ROWS = {row.__name__.replace("_", "-"): row for row in (*ALL, short)}
TITLES = {name: row.__doc__.splitlines()[0] for name, row in ROWS.items()}


def play(options: argparse.Namespace, row: str, folder: str, findings: list[Finding]) -> None:
    releases = [release(options.old_bin, options.old_commit)] if ROWS[row] is old_release else []
    with Service(folder, options.bin) as site:
        trial = TasksTrial(row, site, findings)
        ROWS[row](trial, *releases)
        trial.finish()


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--old-bin", help="where the binaries of a release without tasks stand")
    parser.add_argument("--old-commit", help="its commit, for its package")
    options, titles = parse_rows(parser, TITLES)
    if "old-release" in titles and not (options.old_bin and options.old_commit):
        parser.error("the row old-release needs --old-bin and --old-commit")
    exit_on_signals()
    return run_rows(titles, partial(play, options), options.jobs)


if __name__ == "__main__":
    sys.exit(main())
