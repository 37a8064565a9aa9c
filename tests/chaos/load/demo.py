"""Show that load is never taken for a fault (B1, B2, B4). Each row has three units of its own, in Python or Node.js.

A row is a language and one or two conditions, such as python+flood+slow-database. The first condition begins alone, the
second joins it, and then the first ends. Callers, logs and the stored epochs are the judges. Exit code 0: no shard moved,
nobody stepped aside, no leader changed, and ten seconds after the load all was served as before. The logs of a row that
failed are kept. Needs root, ip, iptables, /dev/net/tun, PostgreSQL 15, and the Python and Node.js under target.
"""

import argparse
import sys
import time
from contextlib import ExitStack
from functools import partial

from chaos.load.conditions import CONDITIONS, UNITS, Condition, deal, go_together
from chaos.load.trial import APPLICATIONS, KEYS, Trial
from testbed.clusters.fleet import Fleet
from testbed.rows import Finding, run_rows
from testbed.script import arguments, exit_on_signals
from testbed.workloads.crowds import allow_many_sockets

# A condition lasts for two stages, which is longer than any guard waits. It is alone in one of them.
STAGE_S, SHORT_STAGE_S = 18, 12
RECOVERY_S = 10
# These take little CPU.
SHORT_ROWS = ("python+full-server+limiter-429", "node+limiter-503+full-port")


def impose(trial: Trial, conditions: list[Condition], stage_s: float) -> None:
    first, *others = conditions
    with ExitStack() as earlier, ExitStack() as later:
        trial.say(first.title)
        check = earlier.enter_context(first.impose(trial))
        time.sleep(stage_s)
        check(stage_s / 2)

        for second in others:
            trial.say(f"also, {second.title}")
            check = later.enter_context(second.impose(trial))
            time.sleep(stage_s)
            earlier.close()

        time.sleep(stage_s)
        check(stage_s / 2)


def play(options: argparse.Namespace, row: str, folder: str, findings: list[Finding]) -> None:
    language, *names = row.split("+")
    conditions = [CONDITIONS[it] for it in names]
    caps = {name: value for it in conditions for name, value in (it.cap or {}).items()}

    with Fleet(folder, UNITS, options.bin) as fleet:
        fleet.shards = KEYS
        fleet.open()
        trial = Trial(row, fleet, language, findings)
        trial.add(UNITS, LEASEHOLD__REBALANCE__SETTLE="0s", **caps)
        fleet.await_shares()
        before = trial.await_service()

        with trial.nothing_changes(), trial.bystanders_stay():
            impose(trial, conditions, SHORT_STAGE_S if options.short else STAGE_S)
            trial.say("the load has gone")
            if options.short:
                trial.await_service()
            else:
                time.sleep(RECOVERY_S)
                trial.expect_service_as(before)


def title_of(row: str) -> str | None:
    """`None` if there is no such row."""
    language, *names = row.split("+")
    if language not in APPLICATIONS or len(names) not in (1, 2) or not set(names) <= CONDITIONS.keys():
        return None
    return f"In {language}, {', and '.join(CONDITIONS[it].title for it in names)}." if go_together(names) else None


def rows_of(choice: str, options: argparse.Namespace) -> list[str]:
    """A language stands for the rows that the seeds deal to it."""
    if choice not in APPLICATIONS:
        return [choice]
    if options.short:
        return [it for it in SHORT_ROWS if it.startswith(choice)]
    return ["+".join((choice, *pair)) for seed in options.seeds for pair in deal(f"{seed} {choice}")]


def main() -> int:
    parser = arguments(__doc__)
    parser.epilog = "conditions:\n" + "\n".join(f"  {name:15} {it.title}" for name, it in CONDITIONS.items())
    parser.add_argument("seeds", nargs="*", default=["0"], help="each deals all conditions to each language")
    parser.add_argument("--only", nargs="+", default=list(APPLICATIONS), help="languages or rows")
    parser.add_argument("--short", action="store_true", help="two light rows at once, without bounds of time")
    options = parser.parse_args()

    titles = {row: title_of(row) for choice in options.only for row in rows_of(choice, options)}
    if unknown := [row for row, title in titles.items() if not title]:
        parser.error(f"there is no row {unknown[0]}; --help lists the conditions, and a full one admits no other crowd")

    exit_on_signals()
    allow_many_sockets()
    replay = f"make demo NAME=load{' SHORT=1' * options.short} ONLY"
    return run_rows(titles, partial(play, options), len(SHORT_ROWS) if options.short else 1, replay=replay)


if __name__ == "__main__":
    sys.exit(main())
