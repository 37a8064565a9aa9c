"""What a task costs, how fast it stores items, what a stream of them costs, and how soon it begins."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

from bench import CONNECTIONS, KEYS, Bench, Figure
from lateness import COMMITS
from rounds import Side, compare

from testbed.waiting import wait_for

RUNNING, TASKS_PER_S, TASKS_FOR_S = 2000, 50, 30
ROWS = "SELECT count(*) FROM messages"

ITEMS_PER_S, ITEMS_FOR_S = 50, 20
SETTLE_S, IDLE_S = 10, 5
COUNT_STATEMENTS = ("shared_preload_libraries=pg_stat_statements",)
STATEMENTS = "SELECT calls, query FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat_statements%' ORDER BY calls DESC"


def against_messages(bench: Bench) -> Figure:
    """Empty tasks a second, against empty messages. Each has its own turn, and counts once its row is gone."""
    [executor] = bench.start_executors("task_runner")

    def side(work: str) -> Side:
        def load(seconds: int) -> tuple[int, float]:
            began, count = time.monotonic(), 0
            # One for each key at a time, since messages that queue up would share their commits.
            while time.monotonic() < began + seconds:
                executor.ask(f"POST /start/{work}/0/{KEYS}")
                wait_for(f"each {work} to end", lambda: bench.value(ROWS) == 0, 0.01)
                count += KEYS
            return count, time.monotonic() - began

        return Side(work, load)

    sides = side("task"), side("message")
    figure = compare(bench, *sides)
    assert executor.ask("GET /runs") == {it.name: sum(it.calls) for it in sides}, "not each has run once"
    return figure


def emits_against_calls(bench: Bench) -> Figure:
    """Items that one task stores in a second, by `emit` and by `task.call`. The time runs until its row is gone."""
    [executor], keys = bench.start_executors("task_writer"), itertools.count()

    def side(way: str) -> Side:
        def load(seconds: int) -> tuple[int, float]:
            began, key = time.monotonic(), next(keys)
            executor.ask(f"POST /start/{key}/{way}/{seconds}")
            wait_for("the task to end", lambda: bench.value(ROWS) == 0, 0.01)
            took = time.monotonic() - began
            written, stored = executor.ask(f"GET /counts/{key}/{way}")
            assert written == stored > 0, f"{written} items were written by {way}, and {stored} stored"
            return stored, took

        return Side(way, load)

    return compare(bench, side("emit"), side("call"), round_s=2)


def steady_stream(bench: Bench) -> dict[str, Figure]:
    """One task emits at a steady rate to one reader, on an otherwise idle service.

    Every statement that the database gets meanwhile counts. The baseline is what the idle service sends in that time.
    The delay is in milliseconds from `emit` until the reader has the item: p99 and median.
    """
    [executor], count = bench.start_executors("task_writer"), bench.scaled(ITEMS_PER_S * ITEMS_FOR_S)
    bench.database.sql("CREATE EXTENSION pg_stat_statements")
    # The first task of a service opens sessions, and looks for the tables that it needs.
    executor.ask(f"POST /stream/warm-up/1/{ITEMS_PER_S}")
    time.sleep(bench.scaled(SETTLE_S))

    idle_s = bench.scaled(IDLE_S)
    bench.database.sql("SELECT pg_stat_statements_reset()")
    time.sleep(idle_s)
    idle_per_s = sum(calls for calls, _ in bench.database.sql(STATEMENTS)) / idle_s

    bench.database.sql("SELECT pg_stat_statements_reset()")
    began = time.monotonic()
    delays = executor.ask(f"POST /stream/measured/{count}/{ITEMS_PER_S}")
    took = time.monotonic() - began
    statements = bench.database.sql(STATEMENTS)
    assert len(delays) == count, f"{count} items were emitted, and {len(delays)} read"
    assert took < count / ITEMS_PER_S + 1, "the items fell behind"

    for calls, query in statements[:5]:
        bench.say(f"{calls} times: {' '.join(query.split()):.70}")
    bench.say(f"the first item took {delays[0]:.1f} ms")
    total = sum(calls for calls, _ in statements)
    return {
        "streams_statements_per_item": Figure(total / count, idle_per_s * took / count),
        "streams_late_ms": bench.percentiles("items", delays),
    }


def lateness(bench: Bench) -> Figure:
    """Milliseconds from a turn's commit until its task begins, while many others run: p99 and median."""
    [executor], count = bench.start_executors("task_runner"), bench.scaled(TASKS_PER_S * TASKS_FOR_S)
    executor.ask(f"POST /start/endless/0/{RUNNING}")
    wait_for("the endless tasks", lambda: executor.ask("GET /runs") == {"endless": RUNNING}, 0.1)
    began = time.monotonic()

    def start(number: int) -> None:
        time.sleep(max(0, began + number / TASKS_PER_S - time.monotonic()))
        executor.ask(f"POST /start/timed/{number}/{number + 1}")

    with ThreadPoolExecutor(CONNECTIONS) as threads:
        list(threads.map(start, range(count)))
    assert time.monotonic() - began < count / TASKS_PER_S + 1, "the starts fell behind"
    wait_for("the timed tasks", lambda: bench.value(ROWS) == RUNNING, 0.1)
    assert executor.ask("GET /runs") == {"endless": RUNNING, "timed": count}, "not each has begun once"
    begun = executor.ask("GET /begun")
    return bench.percentiles("tasks", (begun[key] - at for key, _, at in bench.database.sql(COMMITS, "started")))
