"""Run the ledger on three units, through the faults of `make demo NAME=up` and broken links, two at a time.

It begins with an upgrade from the last release, and ends with a rollback. After each round of faults, service must return
in time, the books must be exact, and memory and sessions flat. Several seeds run at once. Exit code 0: all held.
A failure prints its seed and its faults, and keeps the logs. It needs what tests/chaos/up/demo.py needs.

It restarts processes too often to see a slow leak. It never draws two faults of the database together, nor a former
primary with a stop of all units. To repeat the rounds that a failure prints, give them as ROUND="laptop+unit-frozen".
"""

import argparse
import collections
import contextlib
import sys
import time
from collections.abc import Iterator
from concurrent.futures import as_completed
from functools import partial

from chaos.ledger.cluster import proc_status
from chaos.ledger.release import Release, release
from chaos.ledger.trial import RETURN_S, LedgerTrial, ledger_trial
from chaos.ledger.unit_faults import roll
from chaos.soak.plan import FAULTS, ROLLBACK, UPGRADE, Draw, Fault, Plan, Round, of_cluster
from testbed.checks import say
from testbed.rows import ROW_S, Finding, run_rows
from testbed.script import arguments, exit_on_signals
from testbed.waiting import allow, poll
from testbed.workloads.ledger_judge import step_of

THIS_RELEASE, LAST_RELEASE = "this release", "the last release"
# For a manager, an executor and the unit itself.
SESSIONS_PER_UNIT = 8
# Above the first round, for the largest process of each role. A flood fills caches, and allocators keep freed memory.
GROWTH_MIB = {"unit": 24, "holder": 48, "python": 48, "node": 96}
# What is left of the run for the rollback.
ROLLBACK_S = 120


class Soak:
    def __init__(self, trial: LedgerTrial, old: Release) -> None:
        self.trial = trial
        rollouts = {UPGRADE: trial.site.release, ROLLBACK: old}
        self.faults = FAULTS | {name: Fault(of_cluster(roll, release=it)) for name, it in rollouts.items()}
        # After each round: memory by role, and sessions by the release that serves.
        self.memory: dict[str, list[int]] = collections.defaultdict(list)
        self.sessions: dict[str, list[int]] = collections.defaultdict(list)

    def play(self, draws: Round) -> None:
        trial = self.trial
        allow(2 * ROW_S)
        for fault in as_completed([trial.threads.submit(it.play, trial, self.faults[it.name]) for it in draws]):
            fault.result()
        trial.expect_service(RETURN_S, f"{' + '.join(it.name for it in draws)}: service returns after")
        trial.expect_work_done(time.time())
        trial.expect_exact_books(at_rest=False)
        self.measure()

    def measure(self) -> None:
        site, largest = self.trial.site, collections.Counter[str]()
        for slot in site.slots:
            for pid, role in site.roles(slot.unit).items():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError, KeyError):  # It has ended since.
                    largest[role] = max(largest[role], int(proc_status(pid)["RssAnon"].split()[0]) // 1024)
        for role in GROWTH_MIB.keys() & largest.keys():
            self.memory[role].append(largest[role])
        serving = LAST_RELEASE if site.is_rolled_back() else THIS_RELEASE
        # The server needs a while to notice a vanished client.
        poll(lambda: site.database.sessions() <= SESSIONS_PER_UNIT * len(site.slots), 1, RETURN_S / 2)
        self.sessions[serving].append(sessions := site.database.sessions())
        self.trial.say(f"{sessions} sessions; MiB: {', '.join(f'{it} {largest[it]}' for it in GROWTH_MIB)}")

    def expect_tasks(self) -> None:
        trial = self.trial
        begun = [step[0] for it in trial.evidence().entries if (step := step_of(it)) and step[1] == "began"]
        what = f"attempts of tasks ({sum(it > 1 for it in begun)} were not the first)"
        trial.note(Finding(what, str(len(begun)), "some", bool(begun)))

    def expect_flat(self) -> None:
        trial = self.trial
        for role, growth in GROWTH_MIB.items():
            sizes = self.memory[role]
            trial.expect_count(f"most MiB, {role} (first {sizes[0]}, last {sizes[-1]})", max(sizes), sizes[0] + growth)
        for serving, counts in self.sessions.items():
            what = f"most sessions, {serving} (first {counts[0]}, last {counts[-1]})"
            trial.expect_count(what, max(counts), SESSIONS_PER_UNIT * len(trial.site.slots))


def drawn_rounds(plan: Plan, minutes: float) -> Iterator[Round]:
    last_start = time.monotonic() + 60 * minutes - ROLLBACK_S
    yield plan.upgrade
    for draws in plan.rounds():
        yield draws
        if time.monotonic() > last_start:
            break
    yield plan.rollback


def play(options: argparse.Namespace, row: str, folder: str, findings: list[Finding]) -> None:
    seed, played, has_held = int(row.removeprefix("seed-")), [], False
    plan, old = Plan(seed), release(options.old_bin, options.old_commit)
    starts_old = not options.rounds or options.rounds[0][0].name == UPGRADE
    try:
        with ledger_trial(row, folder, release(options.bin), findings) as trial:
            trial.callers.sequels.append(("task", None))
            trial.start(peers=plan.peers, release=old if starts_old else None)
            soak = Soak(trial, old)
            for draws in options.rounds or drawn_rounds(plan, options.minutes):
                played.append("+".join(map(str, draws)))
                trial.say(f"round {len(played)}: {played[-1]}")
                soak.play(draws)
            soak.expect_tasks()
            soak.expect_flat()
        has_held = all(it.passed for it in findings)
    finally:
        if not has_held:
            say(f"{row}: FAILED. To play its rounds again, or some: make trial NAME=soak SEED={seed} ROUND='{' '.join(played)}'")


def rounds(text: str) -> list[Round]:
    return [tuple(map(Draw.parse, it.split("+"))) for it in text.split()]


def main() -> int:
    parser = arguments(__doc__)
    parser.epilog = "faults:\n  " + "\n  ".join((*FAULTS, UPGRADE, ROLLBACK))
    parser.add_argument("seeds", nargs="+", type=int)
    parser.add_argument("--minutes", type=float, default=20)
    parser.add_argument("--old-bin", required=True, help="where the binaries of the last release stand")
    parser.add_argument("--old-commit", required=True, help="its commit, for its packages")
    parser.add_argument("--rounds", type=rounds, help="instead of the drawn ones, such as 'laptop+unit-killed copies'")
    options = parser.parse_args()
    exit_on_signals()
    titles = {f"seed-{it}": f"Three units {'with' if Plan(it).peers else 'without'} --peers." for it in options.seeds}
    return run_rows(titles, partial(play, options), jobs=len(titles))


if __name__ == "__main__":
    sys.exit(main())
