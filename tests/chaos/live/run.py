"""Show that the clients of live objects hear what is stored, and that a former owner's save never lands (N2, N3).

In each language, app.py runs as three units of `shard-manager up` on PostgreSQL. Its boards first go through the acts
of acts.py: other turns, slow and refusing `connect`s, bursts and errors. Clients in six rooms edit and reconnect
meanwhile, and then through the faults of faults.py. The seed chooses the order of both, their objects and the clients'
pauses, but cannot repeat the timing. The judges are SQL and what the clients have heard. A further row for each
language takes the gate out, and must lose edits. Exit code 0: every row has shown what it must. The logs of a row that
failed are kept.

Whatever a client has heard must be stored, no instance's save may follow its successor's load, and each edit must be
stored once, in its sender's order. After each act, a newcomer's snapshot must have every acknowledged value, every
socket must answer or close, and a close code may blame only the client that has caused it.
"""

import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from chaos.live import acts, faults
from chaos.live.trial import HEARD_EARLY, LOST, SHARDS, TRIES, Trial
from testbed.clusters.units import LocalUnits
from testbed.paths import LANGUAGES
from testbed.rows import Finding, Judge, run_rows
from testbed.script import arguments, exit_on_signals


def suffer(trial: Trial, judge: Judge, sequence: list[faults.Fault]) -> None:
    for fault in sequence:
        for _ in range(TRIES):
            room = trial.draw.choice(trial.rooms)
            judge.say(f"{fault.__name__.replace('_', ' ')}, at {room.key}")
            had_effect = fault(trial, room)

            trial.await_units()
            trial.await_calm()
            if had_effect:
                break
        judge.expect(str(fault.__doc__), had_effect)


def with_the_gate(new_trial: Callable[..., Trial], judge: Judge, sequence: list[faults.Fault]) -> None:
    trial = new_trial()
    trial.start(units=3)
    acts.play(trial, judge)
    try:
        suffer(trial, judge, trial.draw.sample(sequence, len(sequence)))
    finally:
        judge.say(trial.summary())

    for what, violations in trial.finish().items():
        judge.expect_none(what, violations)


def without_the_gate(new_trial: Callable[..., Trial], judge: Judge) -> None:
    trial = new_trial(SAVE_DELAY_S=1)
    trial.start(units=1)
    suffer(trial, judge, [faults.kill_the_application])

    violations = trial.finish()
    for what in (HEARD_EARLY, LOST):
        judge.note(Finding(what, str(len(violations[what])), "at least 1", bool(violations[what])))


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("seeds", nargs="*", type=int, default=[0])
    parser.add_argument("--only", nargs="+", choices=LANGUAGES, default=LANGUAGES, help="the languages")
    parser.add_argument("--short", action="store_true", help="five of the twelve faults in each language")
    options = parser.parse_args()

    seeded = {f"{language}-{seed}": (language, seed) for seed in options.seeds for language in options.only}
    ungated = {f"{language}-no-gate": (language, options.seeds[0]) for language in options.only}
    titles = dict.fromkeys(seeded, "Whatever clients hear is stored.")
    titles |= dict.fromkeys(ungated, "With a save delay, the same checks find lost edits.")

    def play(row: str, folder: str, findings: list[Finding]) -> None:
        language, seed = (seeded | ungated)[row]
        with LocalUnits(folder, "", "rooms", SHARDS) as units:
            units.bin = Path(options.bin).resolve()
            new_trial = partial(Trial, units, language, seed)
            if row in seeded:
                sequence = faults.share(seed + LANGUAGES.index(language)) if options.short else faults.ALL
                with_the_gate(new_trial, Judge(row, findings), sequence)
            else:
                without_the_gate(new_trial, Judge(row, findings))

    exit_on_signals()
    return run_rows(titles, play, len(LANGUAGES))


if __name__ == "__main__":
    sys.exit(main())
