#!/usr/bin/env python3
"""Writes docs/reference/benchmarks.md and the README's table from one run of `make bench`.

tests/bench/README.md says how to make and keep that run.
"""

import argparse
import json
import os
import platform
import re
import sys
import textwrap
from pathlib import Path
from typing import Any, NamedTuple

ROOT = Path(__file__).resolve().parents[1]
LANGUAGES = {"python": "Python", "node": "Node.js", "rust": "Rust"}
UNITS = {"us": "µs", "requests/s": "/s", "calls/s": "/s", "edits/s": "/s"}
# The JSON lines of a run, by their names.
Run = dict[str, Any]


class Row(NamedTuple):
    figure: str
    work: str
    baseline: str
    is_in_readme: bool = False


class Section(NamedTuple):
    title: str
    about: str
    rows: list[Row]


SECTIONS = [
    Section(
        "As it is deployed",
        "Three units serve 1,000 keys. The baseline is what you would write instead: three stateless processes on plain SQL. "
        "A transaction locks the row, computes and updates it. With `--key`, the gateway sends a request straight to its owner.",
        [
            Row("deployed_hot_key_vs_transaction", "Writes to one key, with `--key`", "A transaction", True),
            Row("deployed_write_vs_transaction", "Writes to many keys, with `--key`", "A transaction", True),
            Row("deployed_keyed_write_vs_sql", "Writes to many keys, with `--key`", "One upsert", True),
            Row("deployed_write_vs_sql", "Writes to many keys, without `--key`", "One upsert"),
            Row("table_write_vs_transaction", "Writes with two rows of your own tables", "A transaction"),
            Row("deployed_keyed_read_vs_sql", "Cached reads, with `--key`", "One select", True),
            Row("deployed_read_vs_sql", "Cached reads, without `--key`", "One select"),
            Row("deployed_latency_vs_sql", "Median time of a write, at 50 a second", "One upsert", True),
            Row("database_cpu_vs_upsert", "PostgreSQL's CPU time for a write", "One upsert"),
            Row("flood_vs_capacity", "Calls answered in time for 3,000 callers", "30 callers"),
        ],
    ),
    Section(
        "Delays",
        "Each figure is the 99th percentile of the time from when the work was committed or due.",
        [
            Row("message_late_ms", "Until a message is committed, at 200 a second", "The median"),
            Row("task_late_ms", "Until a task begins, at 50 a second", "The median"),
            Row("alarm_late_ms", "Until an alarm begins, at 200 a second", "The median"),
        ],
    ),
    Section(
        "Beside other systems",
        "Durable Objects run on one local `workerd`, so these figures say nothing about Cloudflare's service. "
        "An edit counts once it is stored and all ten sockets of its room have it.",
        [
            Row("hot_key_vs_workerd", "Increments of one counter", "A Durable Object"),
            Row("live_vs_workerd", "Edits in 50 busy rooms", "Durable Objects"),
            Row("live_delay_vs_workerd", "Median time of an edit, at 50 a second", "Durable Objects"),
            Row("open_vs_hocuspocus", "Opening a document of 1 MB, just before a snapshot", "Hocuspocus"),
        ],
    ),
    Section(
        "Takeover",
        "Each figure is the time for which a key is not served. [Outages](../operate/outages.md) says what is promised.",
        [
            Row("handover_ms", "A planned move, 99th percentile", "The median"),
            Row("restart_takeover_s", "The leader's unit is killed, and restarts at once", "The lease"),
            Row("lost_unit_s", "A machine is lost", "The lease"),
            Row("lost_leader_s", "The leader's machine is lost", "The lease"),
        ],
    ),
    Section(
        "What a unit costs",
        "A unit runs a gateway and a manager beside your application.",
        [
            Row("forwarded_vs_nginx", "Small requests through the gateway", "nginx"),
            Row("up_rss_mib", "Memory of an idle unit, without its application", "The application's holder"),
        ],
    ),
]
ROWS = [row for section in SECTIONS for row in section.rows]

INTRODUCTION = (
    "This page shows how fast Leasehold is beside the alternatives. A cell has Leasehold's result, then the baseline's. "
    "A dash means that the language was not measured."
)
METHOD = (
    "All figures come from one run of `make bench ONLY=page` on {cores} cores of {processor}, with {memory_gib} GiB of memory "
    "and Cargo's profile `{profile}`. The callers, the services and PostgreSQL with fsync share that machine, so no network "
    "lies between them. Most rates are medians of rounds in which Leasehold and its baseline take turns. Two runs can differ by "
    "a fifth. [tests/bench](../../tests/bench/README.md) has the other figures, and the set-up of each."
)


def this_machine(profile: str) -> dict[str, object]:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return {
        "name": "machine",
        "processor": model[1] if model else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_gib": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30),
        "profile": profile,
    }


def read_run(path: Path) -> Run:
    if not path.exists():
        sys.exit(f"{path} is missing. tests/bench/README.md says how to make it.")
    lines = [json.loads(it) for it in path.read_text().splitlines() if it.startswith("{")]
    run = {line["name"]: line for line in lines}
    if len(run) < len(lines):
        sys.exit(f"{path} has more than one run.")
    if missing := [name for name in ("machine", *(row.figure for row in ROWS)) if name not in run]:
        sys.exit(f"{path} lacks {', '.join(missing)}.")
    return run


def amount(number: float, unit: str) -> str:
    """Rounds to three significant digits."""
    unit = UNITS.get(unit, unit)
    return f"{float(f'{number:.3g}'):,.10g}{'' if unit == '/s' else ' '}{unit}"


def cell(measured: dict[str, float] | None, unit: str) -> str:
    if measured is None:
        return "–"
    return f"{amount(measured['value'], unit)} against {amount(measured['baseline'], unit)}"


def table(rows: list[Row], run: Run) -> str:
    """It has a column for each language in which any of its figures was measured, or else one for the result."""
    languages = [it for it in LANGUAGES if any(it in (run[row.figure]["languages"] or {}) for row in rows)]
    head = ["Work", "Baseline", *([LANGUAGES[it] for it in languages] or ["Result"])]
    lines = [head, ["---"] * len(head)]
    for row in rows:
        line = run[row.figure]
        results = [line["languages"].get(it) for it in languages] or [line]
        lines.append([row.work, row.baseline, *(cell(it, line["unit"]) for it in results)])
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def paragraph(text: str) -> str:
    return textwrap.fill(text, 130, break_on_hyphens=False, break_long_words=False)


def page(run: Run) -> str:
    parts = ["# Benchmarks", paragraph(INTRODUCTION), paragraph(METHOD.format(**run["machine"]))]
    for section in SECTIONS:
        parts += [f"## {section.title}", paragraph(section.about), table(section.rows, run)]
    return "\n\n".join([*parts, "<!-- scripts/benchmarks.py generates this page from tests/bench/run.jsonl. -->\n"])


def readme(text: str, run: Run) -> str:
    before, start, rest = text.partition("<!-- speed -->\n")
    _, end, after = rest.partition("<!-- /speed -->")
    if not end:
        sys.exit("README.md has lost the marks around its table of speed.")
    return f"{before}{start}{table([row for row in ROWS if row.is_in_readme], run)}\n{end}{after}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--root", type=Path, default=ROOT, help="another tree with the run, the page and the README")
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--check", action="store_true", help="write nothing, and fail if a file is out of date")
    instead.add_argument("--figures", action="store_true", help="only print the names of the page's figures")
    instead.add_argument("--machine", metavar="PROFILE", help="only print the line with which a run begins")
    options = parser.parse_args()
    if options.figures:
        print(*(row.figure for row in ROWS))
        return
    if options.machine:
        print(json.dumps(this_machine(options.machine)))
        return

    run = read_run(options.root / "tests/bench/run.jsonl")
    texts = {"docs/reference/benchmarks.md": page(run), "README.md": readme((options.root / "README.md").read_text(), run)}
    for file, text in texts.items():
        if not options.check:
            (options.root / file).write_text(text)
        elif (options.root / file).read_text() != text:
            sys.exit(f"{file} differs from the kept run. Run scripts/benchmarks.py.")


if __name__ == "__main__":
    main()
