"""Show that a rollout of more units than the machine can bear ends, and that nobody steps aside in it (B1, B3).

Units of app.py run with the defaults, under light load. A batch of new ones starts at new addresses. When these are
ready, as many old ones are stopped, and the next batch starts. The rollout may be slow, and calls may fail meanwhile.
It needs what demo.py needs.
"""

import argparse
import random
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from chaos.load.trial import LEADS, Trial
from chaos.up.callers import Call
from testbed.clusters.fleet import Fleet
from testbed.clusters.units import Unit
from testbed.rows import Finding, run_rows
from testbed.script import arguments, exit_on_signals
from testbed.unsteady import in_background
from testbed.waiting import allow

WHOLE_S = 1800
# So many callers pause for so long on average.
CALLERS, PAUSE_S = 40, 4


def keep_calling(trial: Trial, serving: list[Unit], made: list[Call], ended: threading.Event) -> None:
    def call_now_and_then(_: int) -> None:
        while not ended.wait(2 * random.random() * PAUSE_S):
            made.append(trial.call(random.choice(serving[:]).public, random.choice(trial.keys)))

    with ThreadPoolExecutor(CALLERS) as callers:
        list(callers.map(call_now_and_then, range(CALLERS)))


def roll_out(trial: Trial, serving: list[Unit], at_once: int) -> None:
    """`serving` always has the units that a balancer would use."""
    old = serving[:]
    stopping: list[Unit] = []
    for first in range(0, len(old), at_once):
        batch = old[first : first + at_once]
        added = trial.add(len(batch))
        for unit in stopping:
            unit.exit_code()

        stopping = batch
        serving[:] = [*serving[len(batch) :], *added]
        for unit in stopping:
            unit.signal(signal.SIGTERM)
        trial.say(f"{first + len(batch)} new units are ready")

    trial.expect_none("old units that did not exit with 0", [it.name for it in old if it.exit_code()])


def play(options: argparse.Namespace, row: str, folder: str, findings: list[Finding]) -> None:
    allow(WHOLE_S)
    with Fleet(folder, 2 * options.units, options.bin) as fleet:
        fleet.open()
        trial = Trial(row, fleet, "python", findings)
        serving: list[Unit] = []
        while missing := options.units - len(serving):
            serving += trial.add(min(missing, options.at_once))
        fleet.await_shares()
        trial.await_service()

        began = time.monotonic()
        made: list[Call] = []
        with in_background(partial(keep_calling, trial, serving, made)):
            roll_out(trial, serving, options.at_once)
            fleet.await_shares()
        trial.note(Finding("the rollout took", f"{time.monotonic() - began:.0f} s", "", True))
        trial.note(Finding(f"calls that failed in it, of {len(made)}", str(sum(it.failed for it in made)), "", True))
        trial.note(Finding("leaders", str(len(fleet.lines(LEADS))), "", True))

        trial.await_service()
        trial.expect_nobody_stepped_aside()


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--units", type=int, choices=range(1, 101), metavar="1..100", default=30)
    parser.add_argument("--at-once", type=int, choices=range(1, 101), metavar="1..100", default=8)
    options = parser.parse_args()
    exit_on_signals()
    title = f"{options.units} units are replaced, {options.at_once} at a time."
    return run_rows({"rollout": title}, partial(play, options), 1)


if __name__ == "__main__":
    sys.exit(main())
