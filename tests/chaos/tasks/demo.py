"""Show that slow work outlives a deployment. Each row does one thing to a cluster of its own.

The example `conversation` runs as three units of `shard-manager up` behind HAProxy, with 100 answers of 10 s. Callers,
readers of the outputs, the model's mock, SQL and Chromium are the judges. Exit code 0: every row kept its bounds. The
logs of a row that failed are kept. It needs what tests/chaos/up/demo.py needs, and Chromium and the AI SDK for some rows.
"""

import argparse
import sys
from functools import partial

from chaos.tasks.cluster import Service
from chaos.tasks.rows import ALL, short
from chaos.tasks.trial import TasksTrial
from chaos.up.demo import parse_rows
from testbed.rows import Finding, run_rows
from testbed.script import arguments, exit_on_signals

ROWS = {row.__name__.replace("_", "-"): row for row in (*ALL, short)}
TITLES = {name: row.__doc__.splitlines()[0] for name, row in ROWS.items()}


def play(options: argparse.Namespace, row: str, folder: str, findings: list[Finding]) -> None:
    with Service(folder, options.bin) as site:
        trial = TasksTrial(row, site, findings)
        ROWS[row](trial)
        trial.finish()


def main() -> int:
    options, titles = parse_rows(arguments(__doc__), TITLES)
    exit_on_signals()
    return run_rows(titles, partial(play, options), options.jobs)


if __name__ == "__main__":
    sys.exit(main())
