"""Measures one figure of objects in Python and Node.js, and prints that of the worse language as one JSON line.

The line also has each language's result. Figures that are measured along with it get a line too.
Run it with target/python/bin/python; BIN names the folder of the binaries. Details go to the standard error.
../figure.rs has the bounds. The programs that are measured are in programs/ and workerd/.
"""

import argparse
import json
from collections import defaultdict
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import NamedTuple

import alarms
import deployed
import documents
import growth
import hot_keys
import idle_fleet
import lateness
import live
import load
import page_views
import remote_calls
import tables
import tasks
import turns
from bench import LANGUAGES, Bench, Figure, ratio, set_up

from testbed.script import exit_on_signals

LOWEST_RATIO, HIGHEST_RATIO = partial(min, key=ratio), partial(max, key=ratio)
# Returns one figure, or several by their names.
Measure = Callable[[Bench], Figure | dict[str, Figure]]


class Plan(NamedTuple):
    measure: Measure
    worse: Callable[[list[Figure]], Figure]
    languages: tuple[str, ...] = LANGUAGES
    # PostgreSQL's settings that are not its defaults.
    settings: tuple[str, ...] = ()
    set_up: Callable[..., AbstractContextManager[Bench]] = set_up


def as_deployed(measure: Measure, worse: Callable[[list[Figure]], Figure] = LOWEST_RATIO) -> Plan:
    return Plan(measure, worse, (*LANGUAGES, "rust"), set_up=deployed.set_up)


OF_TABLES = Plan(tables.writes, LOWEST_RATIO, set_up=tables.set_up)
OF_UPDATES = Plan(documents.growth, HIGHEST_RATIO, set_up=documents.set_up)
OF_OPENING = Plan(documents.against_hocuspocus, HIGHEST_RATIO, languages=("node",), set_up=documents.set_up)

FIGURES = {
    "deployed_write_vs_sql": as_deployed(deployed.writes),
    "deployed_keyed_write_vs_sql": as_deployed(deployed.writes),
    "deployed_write_vs_transaction": as_deployed(deployed.writes),
    "deployed_unkeyed_write_vs_transaction": as_deployed(deployed.writes),
    "deployed_hot_key_vs_transaction": as_deployed(deployed.writes),
    "table_write_vs_transaction": OF_TABLES,
    "table_hot_key_vs_transaction": OF_TABLES,
    "deployed_latency_vs_sql": as_deployed(deployed.writes, HIGHEST_RATIO),
    "database_cpu_vs_upsert": as_deployed(deployed.writes, HIGHEST_RATIO),
    "deployed_read_vs_sql": as_deployed(partial(deployed.reads, way="any")),
    "deployed_keyed_read_vs_sql": as_deployed(partial(deployed.reads, way="keyed")),
    "pair_vs_hot_key": as_deployed(deployed.pair_against_hot_key),
    "idle_sessions": as_deployed(deployed.idle_sessions, max),
    "idle_statements_per_s": as_deployed(deployed.idle_statements, max),
    "holder_rss_mib": Plan(deployed.holder_memory, max, set_up=partial(deployed.set_up, units=1)),
    "object_write_vs_upsert": Plan(partial(turns.writes, slow=True), LOWEST_RATIO),
    "object_write_vs_upsert_local": Plan(partial(turns.writes, slow=False), LOWEST_RATIO),
    "object_read_vs_select": Plan(turns.reads, LOWEST_RATIO),
    "object_memory_growth": Plan(turns.memory_growth, HIGHEST_RATIO),
    "alarm_late_ms": Plan(alarms.lateness, max),
    "hot_key_vs_many": Plan(hot_keys.against_many, LOWEST_RATIO),
    "hot_key_vs_workerd": Plan(hot_keys.counter_against_workerd, LOWEST_RATIO, languages=("node",)),
    "append_vs_workerd": Plan(hot_keys.room_against_workerd, LOWEST_RATIO, languages=("node",)),
    "append_cost_growth": Plan(growth.of_appends, HIGHEST_RATIO),
    "call_vs_http": Plan(remote_calls.against_http, LOWEST_RATIO),
    "message_late_ms": Plan(lateness.of_messages, max, settings=lateness.SETTINGS),
    "follow_late_ms": Plan(lateness.of_followers, max, settings=lateness.SETTINGS),
    "task_vs_message": Plan(tasks.against_messages, LOWEST_RATIO),
    "emit_vs_call": Plan(tasks.emits_against_calls, LOWEST_RATIO),
    "streams_statements_per_item": Plan(tasks.steady_stream, max, settings=tasks.COUNT_STATEMENTS),
    "streams_late_ms": Plan(tasks.steady_stream, max, settings=tasks.COUNT_STATEMENTS),
    "objects_page_ms": Plan(page_views.slowest, max, languages=("python",)),
    "task_late_ms": Plan(tasks.lateness, max, settings=lateness.SETTINGS),
    "live_vs_workerd": Plan(live.against_workerd, LOWEST_RATIO, languages=("node",), set_up=live.set_up),
    "live_lone_edit_vs_workerd": Plan(live.against_workerd, LOWEST_RATIO, languages=("node",), set_up=live.set_up),
    "live_delay_vs_workerd": Plan(live.against_workerd, HIGHEST_RATIO, languages=("node",), set_up=live.set_up),
    "live_idle_statements": Plan(
        live.idle_statements, HIGHEST_RATIO, settings=tasks.COUNT_STATEMENTS, set_up=live.set_up
    ),
    "live_memory_growth": Plan(live.memory_growth, HIGHEST_RATIO, set_up=partial(live.set_up, units=1)),
    "updates_load_growth": OF_UPDATES,
    "updates_rows_growth": OF_UPDATES,
    "updates_written": OF_UPDATES,
    "open_vs_hocuspocus": OF_OPENING,
    "open_snapshot_vs_hocuspocus": OF_OPENING,
    "flood_vs_capacity": Plan(load.flood_of_units, LOWEST_RATIO, set_up=load.set_up),
    "sql_flood_vs_capacity": Plan(load.flood_of_copies, LOWEST_RATIO),
    "long_polls_vs_nginx": Plan(load.long_polls, HIGHEST_RATIO, set_up=partial(load.set_up, units=1)),
    "idle_cost_growth": Plan(idle_fleet.cost_growth, HIGHEST_RATIO, languages=("python",), set_up=idle_fleet.set_up),
}


def fields(figure: Figure) -> dict[str, float]:
    return {"value": round(figure.value, 2), "baseline": round(figure.baseline, 2)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", choices=FIGURES)
    parser.add_argument("--language", choices=(*LANGUAGES, "rust"), help="measure only this one")
    parser.add_argument("--scale", type=float, default=1, help="0.01 tries the script in seconds")
    options = parser.parse_args()
    exit_on_signals()
    plan, figures = FIGURES[options.name], defaultdict(dict)
    if not options.scale > 0:
        parser.error("--scale must be above 0")
    if options.language not in (None, *plan.languages):
        parser.error(f"{options.name} is measured only in {', '.join(plan.languages)}")
    for language in [options.language] if options.language else plan.languages:
        with plan.set_up(language, options.scale, *plan.settings) as bench:
            measured = plan.measure(bench)
        for name, figure in measured.items() if isinstance(measured, dict) else [(options.name, measured)]:
            bench.say(f"{name}: {figure.value:.2f} against {figure.baseline:.2f}")
            figures[name][language] = figure
    for name, of_languages in figures.items():
        # The bounds are those of the packages.
        bounded = [figure for language, figure in of_languages.items() if language != "rust" or options.language]
        languages = {language: fields(figure) for language, figure in of_languages.items()}
        print(json.dumps({"name": name, **fields(FIGURES[name].worse(bounded)), "languages": languages}))


if __name__ == "__main__":
    main()
