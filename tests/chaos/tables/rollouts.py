"""A release adds a derived table to many objects, is rolled back, and is rolled out again."""

import argparse
import contextlib
import re
import threading
import time
from collections.abc import Iterator

from chaos.tables.callers import Callers
from chaos.tables.cluster import UNITS, WITH_MEMBERS, WITHOUT_MEMBERS, Service
from testbed.rows import Finding, Judge
from testbed.waiting import poll, time_left, wait_for

FILLING = "table filling"
STATUS_EVERY_S = 1
# So many rows must be old before the second rollout, unless there are few objects.
STALE_ROWS = 200


@contextlib.contextmanager
def watching_progress(service: Service, judge: Judge) -> Iterator[list[str]]:
    """Collects and prints what `status` says of fills."""
    seen: list[str] = []
    stopped = threading.Event()

    def watch() -> None:
        while not stopped.wait(STATUS_EVERY_S):
            if lines := service.status_lines(FILLING):
                seen.extend(lines)
                judge.say("status: " + "; ".join(lines))

    thread = threading.Thread(target=watch, daemon=True)
    thread.start()
    try:
        yield seen
    finally:
        stopped.set()
        thread.join()


def roll_out_and_fill(service: Service, judge: Judge, which: str) -> None:
    began = time.monotonic()

    def note_time(what: str) -> None:
        judge.note(Finding(f"{which}: {what} after", f"{time.monotonic() - began:.1f} s", "-", True))

    def is_filled() -> bool:
        return not service.status_lines(FILLING) and service.wrong_rows() == 0

    with watching_progress(service, judge) as seen:
        service.roll_out(WITH_MEMBERS)
        note_time("all units are replaced")
        judge.expect(f"{which}: the table ends exact", poll(is_filled, STATUS_EVERY_S, time_left()))
        note_time("the fill has ended")
    judge.expect(f"{which}: `status` shows the progress", any(re.search(r"[1-9]\d* of \d+ objects", it) for it in seen))


def rollout(service: Service, judge: Judge, options: argparse.Namespace) -> None:
    """Under load a release adds a table to many objects, is rolled back, and is rolled out again."""
    service.open(WITHOUT_MEMBERS)
    service.store_people(options.objects)
    judge.say(f"{options.objects:,} objects are stored")

    with Callers(service, "person", options.objects, count=8) as people, Callers(service, "counter", 1000) as counters:
        roll_out_and_fill(service, judge, "the first rollout")

        service.roll_out(WITHOUT_MEMBERS)
        enough = min(STALE_ROWS, options.objects // 2)
        wait_for("the earlier release to leave old rows", lambda: service.wrong_rows() >= enough, STATUS_EVERY_S)
        judge.say(f"the rollback has left {service.wrong_rows():,} old rows")

        roll_out_and_fill(service, judge, "the second rollout")
        service.await_balance(UNITS)

    judge.say(f"{len(people.calls) + len(counters.calls):,} calls")
    judge.expect_none("failed calls", people.failures() + counters.failures())
    judge.expect("each answered call is stored once", service.visits("person") == people.successes())
    judge.expect("the table is exact in the end", service.wrong_rows() == 0)
