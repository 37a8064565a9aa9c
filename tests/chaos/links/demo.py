"""Show that a unit with a broken link steps aside, and that no other does. Each row has a cluster of its own.

The ledger of `make trial NAME=soak` runs as units of `shard-manager up` behind HAProxy. Callers and SQL are the judges. Exit code 0:
every row kept its bounds. The logs of a row that failed are kept. It needs what tests/chaos/up/demo.py needs, and
/dev/net/tun.

Within 60 s, the ready units must be any largest group that reach each other and the database. The logs of the others
and `status` must name the link. No call may fail from then on. After healing, all units must own shards, with no
restart and no lost or doubled write. A unit with a slow database link or a single session may either serve or step
aside.

Seeds skip the sets in which no group can serve, or a unit cannot tell its broken link from an outage of the database.
Behind sidecars, they draw no flapping between units.
"""

import argparse
import sys
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from chaos.ledger.release import Release, release
from chaos.ledger.trial import LedgerTrial, ledger_trial
from chaos.links.intact import ALSO_WITH_PEERS, crashes, overload, packet_loss, rollout, slow_loop
from chaos.links.rows import ALL, SEEDS, Layout, application_ports_closed, cut_off, seeded, short
from chaos.up.cluster import MACHINES, MANY_MACHINES
from chaos.up.demo import parse_rows
from testbed.rows import Finding, run_rows
from testbed.script import arguments, exit_on_signals

# Few, because each is probed through every unit.
SHARDS = 16


class Row(NamedTuple):
    title: str
    play: Callable[..., None]


def named(*rows: Callable[..., None]) -> dict[str, Row]:
    return {it.__name__.replace("_", "-"): Row(it.__doc__, it) for it in rows}


def seeded_row(seed: int, layout: Layout) -> Row:
    units = f"{layout.units} units"
    if layout.peers:
        units += " with --peers"
    if layout.sidecar_mode:
        units += f" behind {layout.sidecar_mode} sidecars"
    return Row(f"Random links break among {units} and the database.", partial(seeded, seed=seed, layout=layout))


def with_peers(rows: dict[str, Row]) -> dict[str, Row]:
    return {
        f"{name}-peers": Row(f"As `{name}`, with --peers.", partial(it.play, peers=True)) for name, it in rows.items()
    }


def behind_sidecars(mode: str, rows: dict[str, Row]) -> dict[str, Row]:
    def play_behind(row: Row, trial: LedgerTrial, *releases: Release) -> None:
        trial.site.sidecar_mode = mode
        row.play(trial, *releases)

    return {
        f"{name}-{mode}-sidecars": Row(f"{it.title} Each unit has a sidecar in {mode} mode.", partial(play_behind, it))
        for name, it in rows.items()
    }


BROKEN = (
    named(*ALL)
    | behind_sidecars("tcp", named(cut_off, application_ports_closed))
    | behind_sidecars("http", named(application_ports_closed))
    | {f"seed-{seed}": seeded_row(seed, layout) for seed, layout in SEEDS.items()}
)
INTACT = (
    named(*ALSO_WITH_PEERS)
    | with_peers(named(*ALSO_WITH_PEERS))
    | behind_sidecars("tcp", named(rollout, crashes))
    | behind_sidecars("http", named(*ALSO_WITH_PEERS, crashes))
    | named(packet_loss, slow_loop, overload)
)
ROWS = BROKEN | INTACT | named(short)


def needs_last_release(row: str) -> bool:
    return row.startswith("rollout")


def play(options: argparse.Namespace, row: str, folder: str, findings: list[Finding]) -> None:
    releases = [release(options.old_bin, options.old_commit)] if needs_last_release(row) else []
    machines = MANY_MACHINES if row == "twelve-units" else MACHINES
    with ledger_trial(row, folder, release(options.bin), findings, machines) as trial:
        trial.site.shards = SHARDS
        ROWS[row].play(trial, *releases)


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--old-bin", help="where the binaries of the last release stand")
    parser.add_argument("--old-commit", help="its commit, for its packages")
    options, titles = parse_rows(parser, {name: it.title for name, it in ROWS.items()}, broken=BROKEN, intact=INTACT)
    if any(map(needs_last_release, titles)) and not (options.old_bin and options.old_commit):
        parser.error("a rollout needs --old-bin and --old-commit")
    exit_on_signals()
    return run_rows(titles, partial(play, options), options.jobs, alone={"overload", "twelve-units"})


if __name__ == "__main__":
    sys.exit(main())
