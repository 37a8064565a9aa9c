"""Show that a service needs only its own program and PostgreSQL. Each row does one thing to a cluster of its own.

The example `shop`, or the ledger of `make trial NAME=soak`, runs as three units of `shard-manager up` behind HAProxy. Each has a
network namespace. Callers and SQL are the judges. Exit code 0: every row kept its bounds. The logs of a row that failed
are kept. Needs root, ip, iptables, HAProxy, PostgreSQL 15, and the Python and Node.js under target.
"""

import argparse
import sys
from collections.abc import Iterable
from functools import partial

from chaos.ledger import rows as ledger_rows
from chaos.ledger.release import release
from chaos.ledger.trial import ledger_trial
from chaos.up.cluster import Shop
from chaos.up.rows import ALL, short
from chaos.up.trial import Trial
from testbed.rows import Finding, run_rows
from testbed.script import arguments, exit_on_signals

ROWS = {row.__name__.replace("_", "-"): row for row in (*ALL, *ledger_rows.ALL, short)}
TITLES = {name: row.__doc__.splitlines()[0] for name, row in ROWS.items()}


def play(options: argparse.Namespace, row: str, folder: str, findings: list[Finding]) -> None:
    if ROWS[row] in ledger_rows.ALL:
        with ledger_trial(row, folder, release(options.bin, options.packages), findings) as ledger:
            ROWS[row](ledger)
        return
    with Shop(folder, options.bin) as shop:
        shop.start_database_and_balancer()
        trial = Trial(row, shop, findings)
        ROWS[row](trial)
        trial.finish()


def parse_rows(
    parser: argparse.ArgumentParser, titles: dict[str, str], **sets: Iterable[str]
) -> tuple[argparse.Namespace, dict[str, str]]:
    """Returns the options, and the titles of the rows to play. The name of a set stands for its rows."""
    parser.epilog = "rows:\n" + "\n".join(f"  {row:22} {title}" for row, title in titles.items())
    parser.epilog += "".join(f"\n  {name:22} All of {', '.join(rows)}." for name, rows in sets.items())
    parser.add_argument("rows", nargs="*", help="by default all but `short`")
    parser.add_argument("--jobs", type=int, default=1, help="how many rows run at once")
    options = parser.parse_args()
    names = " ".join(options.rows).replace(",", " ").split() or [row for row in titles if row != "short"]
    rows = [row for name in names for row in sets.get(name, [name])]
    if unknown := [row for row in rows if row not in titles]:
        parser.error(f"there is no row {unknown[0]}; choose from {', '.join(titles)}")
    return options, {row: titles[row] for row in rows}


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--packages", metavar="COMMIT", help="the ledger uses the packages of an earlier release")
    options, titles = parse_rows(parser, TITLES)
    exit_on_signals()
    return run_rows(titles, partial(play, options), options.jobs)


if __name__ == "__main__":
    sys.exit(main())
