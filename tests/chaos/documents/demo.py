"""Show that live objects lose nothing that a client has seen. Each row does one thing to a cluster of its own.

The example `document` runs as three units of `shard-manager up` behind HAProxy, and the example `auction` under `dev`.
A row whose name begins with `python-` has the document in Python, and the others have it in TypeScript.
Stock Yjs clients, Chromium and SQL are the judges. Exit code 0: every row kept its bounds. The logs of a row that failed
are kept. It needs what tests/chaos/up/demo.py needs, and Chromium for the rows `tabs` and `auction`.
"""

import argparse
import sys
from functools import partial

from chaos.documents.cluster import Auction, Documents
from chaos.documents.rows import ALL, WITHOUT_BROWSER, short
from chaos.up.demo import parse_rows
from testbed.rows import Finding, Judge, run_rows
from testbed.script import arguments, exit_on_signals

ROWS = {row.__name__.replace("_", "-"): row for row in (*ALL, short)}
ROWS |= {f"python-{name}": row for name, row in ROWS.items() if row in WITHOUT_BROWSER}
TITLES = {name: row.__doc__.splitlines()[0] for name, row in ROWS.items()}


def play(options: argparse.Namespace, row: str, folder: str, findings: list[Finding]) -> None:
    language = "python" if row.startswith("python-") else "node"
    with Auction(folder, options.bin) if row == "auction" else Documents(folder, options.bin, language) as site:
        ROWS[row](Judge(row, findings), site, site.open())


def main() -> int:
    options, titles = parse_rows(arguments(__doc__), TITLES)
    exit_on_signals()
    return run_rows(titles, partial(play, options), options.jobs)


if __name__ == "__main__":
    sys.exit(main())
