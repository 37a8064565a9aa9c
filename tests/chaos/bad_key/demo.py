"""Show that one key cannot stop a service, and that no innocent key is held (C9, C10).

Each row runs app.py, app.mjs or app.rs as units of `shard-manager up` on a PostgreSQL of its own. The judges are the
callers, the log, `status`, the metrics and SQL. Exit code 0: every row has shown what it must. The logs of a row that
failed are kept.

With a bad key, the log must name it, at most three processes may be struck, and every other key must take an edit
soon. The hold must show in `status`, spare the key's other work, and outlast a restart of all units. After a fix and
`objects retry`, no edit may be missing.

The full rows need a quiet machine, because a loop that gets too little of a core is not struck. A short run sleeps in
place of a loop, and judges no time.
"""

import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from chaos.bad_key import guilty, innocent, many
from chaos.bad_key.trial import Trial
from testbed.paths import LANGUAGES
from testbed.rows import Finding, Judge, run_rows
from testbed.script import arguments, exit_on_signals

JOBS = 3
FAULTS = {"loop": "loops", "crash": "ends its process", "regex": "meets an endless regex", "heap": "exhausts the heap"}
CASES = {
    ("method", "loop"): guilty.case_119_a_method_loops_and_its_caller_keeps_trying,
    ("handler", "loop"): guilty.case_120_a_client_resends_the_edit_that_hangs_its_room,
}
SHORT = {
    "guilty": ("rust-method-loop", "python-handler-loop", "node-open-crash"),
    "innocent": ("python-plain", "node-plain", "rust-plain"),
}


class Row(NamedTuple):
    name: str
    language: str
    title: str
    play: Callable[[Trial], None]


def row_of(language: str, play: Callable[[Trial], None]) -> Row:
    return Row(f"{language}-{play.__name__.replace('_', '-')}", language, str(play.__doc__), play)


def fault_row(language: str, place: str, fault: str) -> Row:
    name = f"{language}-{place}-{fault}"
    if case := CASES.get((place, fault)):
        return Row(name, language, str(case.__doc__), case)
    title = f"One key's {place} {FAULTS[fault]}."
    return Row(name, language, title, partial(guilty.hold_and_mend, place=place, fault=fault))


def guilty_rows(language: str) -> list[Row]:
    faults = [(place, "loop") for place in guilty.PLACES]
    if language != "rust":
        faults += [*((place, "crash") for place in guilty.PLACES), ("method", "regex")]
    if language == "node":
        faults.append(("handler", "heap"))

    others = [guilty.lone_unit, guilty.bystanders, guilty.no_holds, guilty.dev, many.twenty_hang, many.twenty_loop]
    if language != "rust":
        others.append(many.twenty_crash)
    if language == "python":
        others.append(guilty.under_a_script)
    return [*(fault_row(language, *it) for it in faults), *(row_of(language, it) for it in others)]


def innocent_rows(language: str) -> list[Row]:
    setups = {
        "python": (innocent.instrumented, innocent.uvloop, innocent.thread, innocent.crash_in_a_thread),
        "node": (innocent.instrumented, innocent.inspect),
        "rust": (),
    }
    return [row_of(language, it) for it in (innocent.plain, innocent.starved, *setups[language])]


SUITES = {"guilty": guilty_rows, "innocent": innocent_rows}


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("suite", choices=SUITES)
    parser.add_argument("--only", nargs="+", default=LANGUAGES, help="languages, or rows such as node-load-crash")
    parser.add_argument("--short", action="store_true", help="one smaller row in each language, without bounds of time")
    parser.add_argument("--jobs", type=int, default=JOBS, help="how many rows run at once")
    options = parser.parse_args()

    known = [row for language in LANGUAGES for row in SUITES[options.suite](language)]
    names = [row.name for row in known]
    if unknown := set(options.only) - {*LANGUAGES, *names}:
        parser.error(f"there is no {', '.join(unknown)}; the rows are {', '.join(names)}")

    usual = SHORT[options.suite] if options.short else names
    rows = {it.name: it for it in known if it.name in options.only or (it.language in options.only and it.name in usual)}

    def play(name: str, folder: str, findings: list[Finding]) -> None:
        trial = Trial(folder, Path(options.bin).resolve(), rows[name].language, Judge(name, findings), options.short)
        with trial.units:
            rows[name].play(trial)

    exit_on_signals()
    return run_rows({name: row.title for name, row in rows.items()}, play, options.jobs)


if __name__ == "__main__":
    sys.exit(main())
