"""One table fails for a while, and the kinds without it go on."""

import argparse
import time

from chaos.tables.callers import Callers
from chaos.tables.cluster import WITH_MEMBERS, Service
from testbed.rows import Finding, Judge
from testbed.waiting import poll, wait_for

KEYS = 1000
WARM_UP_S = 5
# The rate before the fault is measured for this share of the fault's time.
BEFORE_SHARE = 1 / 3
# The share of that rate that counts as kept. Two runs can differ by a fifth.
KEPT = 0.8

TRIGGER = """
CREATE FUNCTION planted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN new; END $$;
CREATE TRIGGER planted BEFORE INSERT OR UPDATE ON members FOR EACH ROW EXECUTE FUNCTION planted();
"""
DROP_TRIGGER = "DROP TRIGGER planted ON members"


def rates(all_callers: list[Callers], seconds: float) -> list[float]:
    began = time.monotonic()
    time.sleep(seconds)
    return [it.rate(began) for it in all_callers]


def play_fault(service: Service, judge: Judge, seconds: float, fault: str, cure: str, cause: str) -> None:
    """`fault` and `cure` are SQL. `cause` is what `status` must say."""
    service.open(WITH_MEMBERS)
    people = Callers(service, "person", KEYS, count=32, pause=0.5)
    counters = Callers(service, "counter", KEYS)
    issues = Callers(service, "issue", KEYS)
    others = [counters, issues]

    with people, counters, issues:
        time.sleep(WARM_UP_S)
        epochs = service.epochs()
        before = rates(others, seconds * BEFORE_SHARE)
        judge.expect_none("failed calls before the fault", people.failures())

        judge.say(" ".join(fault.split()))
        service.database.script(fault)
        during = rates(others, seconds)
        named = service.status_lines("public.members")
        judge.say(f"status: {named}")
        judge.expect("`status` names the table and the cause", any(cause in it for it in named))
        judge.expect_none("units that are not ready", [it.name for it in service.in_rotation if not it.is_ready()])

        judge.say(cure)
        service.database.script(cure)
        cured = time.monotonic()
        wait_for("calls that need the table", lambda: people.successes(cured) >= len(people.threads))
        judge.expect("`status` forgets the fault", poll(lambda: not service.status_lines("public.members"), 1))

    for callers, usual, rate in zip(others, before, during, strict=True):
        what = f"the rate of `{callers.kind}`, as a share of {usual:.0f} a second"
        judge.note(Finding(what, f"{rate / usual:.2f}", f"at least {KEPT}", rate >= KEPT * usual))
    judge.expect_none("failed calls of these kinds", counters.failures() + issues.failures())
    judge.expect_none("shards that have moved", sorted(service.epochs() - epochs))

    judge.say(f"{len(people.failures())} calls that need the table have failed")
    unexplained = [it for it in people.failures() if it.status != 503 or "TABLE_UNAVAILABLE" not in it.text]
    judge.expect_none("failures other than TABLE_UNAVAILABLE", unexplained)
    judge.expect("only the answered calls are stored", service.visits("person") == people.successes())
    judge.expect("the table is exact", service.wrong_rows() == 0)
    judge.expect("each answered insert is there", service.value("SELECT count(*) FROM worklog") == issues.successes())


def locked(service: Service, judge: Judge, options: argparse.Namespace) -> None:
    """Another transaction locks one table."""
    play_fault(service, judge, options.fault_seconds, "BEGIN; LOCK TABLE members", "COMMIT", "locked")


def trigger_raises(service: Service, judge: Judge, options: argparse.Namespace) -> None:
    """The trigger of one table raises an error."""
    fault = TRIGGER.format(body="RAISE 'planted failure'")
    play_fault(service, judge, options.fault_seconds, fault, DROP_TRIGGER, "planted failure")


def trigger_sleeps(service: Service, judge: Judge, options: argparse.Namespace) -> None:
    """The trigger of one table sleeps for ten minutes."""
    fault = TRIGGER.format(body="PERFORM pg_sleep(600)")
    play_fault(service, judge, options.fault_seconds, fault, DROP_TRIGGER, "takes too long")
