"""The rows of `make demo NAME=up` that run the ledger. The first line of each docstring is the row's title.

Each ends with the judge: no effect is lost, doubled or made up.
"""

import math
import time
from contextlib import AbstractContextManager

from chaos.ledger import database_faults as database
from chaos.ledger import unit_faults as faults
from chaos.ledger.callers import ACCOUNTS
from chaos.ledger.cluster import EXIT_ON_PASSWORD, LAPTOP, THREE_COPIES
from chaos.ledger.database import read_rows
from chaos.ledger.trial import (
    HANG_S,
    HUNG_AFTER_S,
    OUTAGE_S,
    PROMOTION_S,
    RETURN_S,
    START_S,
    STORE_TIMEOUT_S,
    LedgerTrial,
)
from chaos.up.rows import BAD_RELEASE_S, LEADERSHIP_TTL_S, LEASE_S
from testbed.clusters.units import Unit

# How long a fault lasts whose harm would show at once.
WATCH_S = 15
SLOWEST_S = 3
# What a planned switchover may cost beyond the leader's lease.
SWITCHOVER_S = 5
# One message may end five processes, and any number of one method's eight in two minutes.
ENDED_BY_ONE, ENDED_BY_MANY, CRASHES_S = 5, 8, 120


def use_copy(trial: LedgerTrial, fault: AbstractContextManager[database.Staging]) -> None:
    trial.start()
    before = trial.site.assignments()
    with trial.no_call_fails(), fault as copy:
        trial.until("staging to serve", lambda: copy.callers.served_again(ACCOUNTS, 0) < math.inf, RETURN_S)
        answers = copy.callers.acknowledged()
        stored = {(it.id, it.number) for it in read_rows(copy.server, copy.database)[0]}
        trial.expect_none(f"staging's posts that the copy lacks, of {len(answers)}", list(set(answers) - stored))
    trial.expect_no_move(before)


def staging_from_dump(trial: LedgerTrial) -> None:
    """A command and a unit use a restored dump, beside production."""
    use_copy(trial, database.restored_dump(trial))


def staging_from_snapshot(trial: LedgerTrial) -> None:
    """A command and a unit use a physical copy, beside production."""
    use_copy(trial, database.physical_copy(trial))


def offer_former_primary(trial: LedgerTrial, fault: AbstractContextManager[None], peers: bool = True) -> None:
    trial.start(peers)
    with fault:
        trial.wait(WATCH_S)
        late = set(read_rows(trial.database.other)[0]) - trial.database.replicated - trial.database.lost
        trial.expect_none("effects on the former primary, after the grants", sorted(late))
    trial.expect("the failover has lost commits", bool(trial.database.lost))
    trial.expect_service(OUTAGE_S)


def former_primary(trial: LedgerTrial) -> None:
    """After a failover, the former primary runs in place of the promoted one for a while."""
    offer_former_primary(trial, database.former_primary(trial))


def former_primary_without_peers(trial: LedgerTrial) -> None:
    """The same with units that have only the defaults."""
    offer_former_primary(trial, database.former_primary(trial), peers=False)


def lagging_replica(trial: LedgerTrial) -> None:
    """Units that have only the defaults go through a failover that loses commits, among them a rollout's."""
    trial.start()
    database.fail_over(trial, lagging=lambda: faults.roll(trial, trial.site.leading_slot()))
    trial.expect("the failover has lost commits", bool(trial.database.lost))

    # Leases of the former primary still run at first, so service counts only once the wait is over.
    promoted = time.monotonic()
    database.await_grants(trial)
    trial.expect_within("the wait ends after", time.monotonic() - promoted, PROMOTION_S)
    trial.expect_service(OUTAGE_S)
    trial.expect("new epochs have a new base", max(it["epoch"] for it in trial.site.assignments()) > 2**32)


def switchover(trial: LedgerTrial) -> None:
    """Units that have only the defaults go through a planned switchover."""
    trial.start()
    trial.database.start_replica()
    before = trial.site.assignments()
    trial.database.shut_down()
    trial.database.switch_over()
    promoted = time.monotonic()
    trial.expect_service(LEADERSHIP_TTL_S + SWITCHOVER_S)
    database.await_grants(trial)
    trial.expect_within("a leader grants again after", time.monotonic() - promoted, LEADERSHIP_TTL_S + SWITCHOVER_S)
    trial.expect_no_move(before)


def waiting_commits(trial: LedgerTrial) -> None:
    """The same with --peers, and commits for 16 keys wait when the promoted one returns."""
    offer_former_primary(trial, database.waiting_commits(trial))


def two_primaries(trial: LedgerTrial) -> None:
    """The replica is promoted, and the former primary stays writable."""
    trial.start(peers=True)
    with database.two_primaries(trial), trial.no_call_fails():
        trial.wait(WATCH_S)


def stall_in_failover(trial: LedgerTrial) -> None:
    """All applications stall for 20 s while a failover loses commits."""
    slots = trial.start(peers=True)
    before = trial.site.assignments()
    database.fail_over_during_stall(trial)
    trial.expect("all have stalled", trial.site.printed("the ledger stalls") == len(slots))
    trial.expect_service(database.STALL_S + STORE_TIMEOUT_S)
    database.await_grants(trial)
    trial.expect("the failover has lost commits", bool(trial.database.lost))
    trial.expect_no_move(before)


def hung_applications(trial: LedgerTrial) -> None:
    """A request hangs each application for ever."""
    slots = trial.start()
    since = time.monotonic()
    for slot in slots:
        faults.stall(trial, slot)
    trial.until("the units to turn unready", lambda: not trial.site.in_rotation(), HUNG_AFTER_S)
    trial.measured("all are out of rotation after", waited := time.monotonic() - since)
    trial.expect_service(HANG_S - round(waited))


def endless_message(trial: LedgerTrial) -> None:
    """One message hangs each application that gets it."""
    trial.start()
    with faults.bad_jobs(trial, *faults.ENDLESS_MESSAGE):
        since = time.monotonic()
        calm_since, hangs = since, 0

        def stays_calm() -> bool:
            nonlocal calm_since, hangs
            before, hangs = hangs, trial.site.printed("the ledger hangs")
            if hangs > before or not trial.all_ready():
                calm_since = time.monotonic()
            return time.monotonic() > calm_since + HANG_S

        trial.until("the message to be stopped", stays_calm, (ENDED_BY_ONE + 1) * HANG_S)
        trial.measured("all units stay ready after", calm_since - since)
        trial.expect_count("applications that it has hung", hangs, ENDED_BY_ONE)
        trial.expect_service(START_S, "before the fix, all shards serve within")


def changed_password(trial: LedgerTrial) -> None:
    """The database's password changes, and the units' file gets it 30 s later."""
    units = [it.unit for it in trial.start()]
    with database.changed_password(trial):
        named = trial.wait(WATCH_S, lambda: all("password refused" in it.output() for it in units))
        trial.expect("each unit says `password refused`", named)
        trial.wait(2 * WATCH_S)
    trial.expect_service(OUTAGE_S + START_S)
    trial.expect_none("units that have ended", [it.name for it in units if it.has_ended()])


def password_by_restart(trial: LedgerTrial) -> None:
    """With --exit-on-refused-password, the platform restarts the units with the new password."""
    units = [it.unit for it in trial.start(**EXIT_ON_PASSWORD)]
    with database.changed_password(trial):
        trial.say("the password has changed, and the platform has it")
    trial.until("the units to exit", lambda: all(it.has_ended() for it in units), RETURN_S)
    trial.expect("each exits with 75", all(it.exit_code() == 75 for it in units))
    trial.expect_service(OUTAGE_S + START_S)


def expect_laptop_idle(trial: LedgerTrial, stranger: Unit, after: str, bound: float) -> None:
    trial.expect_service(bound, f"after {after}, service returns within")
    stranger.must_run()
    trial.expect("the laptop does not lead", not stranger.leads())
    trial.expect_none("its shards", trial.site.shards_on(LAPTOP))


def meet_laptop(trial: LedgerTrial, units: int, reaches_units: bool = False) -> None:
    """While only the laptop reaches the database, nothing can keep it from leading. It must then yield."""
    trial.start(units=units)
    with faults.laptop(trial, reaches_units) as stranger:
        with trial.no_call_fails():
            trial.wait(WATCH_S)
            trial.say(f"the laptop says: {stranger.health()}")
            if units > 1 and not reaches_units:
                for _ in range(units):
                    faults.roll(trial, trial.site.leading_slot())
        faults.restart(trial, trial.site.leading_slot())
        expect_laptop_idle(trial, stranger, "the leader's restart", 2 * OUTAGE_S + START_S)
        with database.away(trial):
            trial.wait(LEADERSHIP_TTL_S + LEASE_S + WATCH_S)
        expect_laptop_idle(trial, stranger, "an outage", 2 * OUTAGE_S + START_S)


def laptop(trial: LedgerTrial) -> None:
    """A laptop reaches only production's database. Leaders are replaced, and then the units lose the database."""
    meet_laptop(trial, units=3)


def laptop_and_one_unit(trial: LedgerTrial) -> None:
    """The same beside a single unit."""
    meet_laptop(trial, units=1)


def laptop_behind_nat(trial: LedgerTrial) -> None:
    """The same with a laptop that reaches three units, which cannot reach it."""
    meet_laptop(trial, units=3, reaches_units=True)


def flood(trial: LedgerTrial, method: str, *jobs: int) -> None:
    trial.start()
    before, since = trial.site.assignments(), time.monotonic()
    with trial.no_call_fails(SLOWEST_S), faults.bad_jobs(trial, method, *jobs):
        trial.until("the jobs", lambda: method not in trial.database.work_due_by(math.inf))
        trial.measured("all jobs are done after", time.monotonic() - since)
    trial.await_traffic()
    seen = trial.evidence()
    due = {id: max(it.at_ms, seen.posts[id].due_ms or 0) for id, it in seen.stored_posts().items()}
    delays = [(it.at_ms - due[it.id]) / 1000 for it in seen.entries if it.cause == "receive"]
    trial.expect_within(f"the longest wait of {len(delays)} other messages and timers", max(delays), SLOWEST_S)
    trial.expect_no_move(before)


def timer_burst(trial: LedgerTrial) -> None:
    """2,000 timers fall due at once, and each blocks its application for 30 ms."""
    flood(trial, *faults.TIMER_BURST)


def slow_receivers(trial: LedgerTrial) -> None:
    """One turn sends 1,000 messages, and each receiver waits for 15 s."""
    flood(trial, *faults.SLOW_RECEIVERS)


def crash(trial: LedgerTrial, method: str, *jobs: int) -> None:
    trial.start()
    with faults.bad_jobs(trial, method, *jobs):
        trial.until("the first crash", lambda: trial.site.printed("the ledger crashes"))
        trial.wait(CRASHES_S)
        trial.expect_count("processes ended in two minutes", trial.site.printed("the ledger crashes"), ENDED_BY_MANY)
        trial.expect_service(HANG_S - HUNG_AFTER_S, "before the fix, all shards serve within")
    trial.expect_service(HANG_S - HUNG_AFTER_S)


def crashing_messages(trial: LedgerTrial) -> None:
    """Thirty messages end their receivers' processes. After the fix, one command retries them."""
    crash(trial, *faults.CRASHING_MESSAGES)


def crashing_timers(trial: LedgerTrial) -> None:
    """The same with thirty timers."""
    crash(trial, *faults.CRASHING_TIMERS)


def crashing_alarms(trial: LedgerTrial) -> None:
    """The same with thirty alarms."""
    crash(trial, *faults.CRASHING_ALARMS)


def copies(trial: LedgerTrial) -> None:
    """Units with --copies 3 are replaced in turn. Then one copy is killed."""
    slot, *_ = trial.start(**THREE_COPIES)
    trial.site.await_balance(9)
    with trial.no_call_fails():
        faults.roll(trial)
        trial.site.await_balance(9)
    before = set(trial.site.applications(slot.unit))
    faults.kill_application(trial, slot)
    trial.expect("its unit stays ready", not trial.wait(START_S, lambda: not slot.unit.is_ready()))
    trial.site.await_balance(9)
    trial.expect("the other two run on", len(before & set(trial.site.applications(slot.unit))) == 2)


def forking_server(trial: LedgerTrial) -> None:
    """A fourth unit runs `uvicorn --workers 4`."""
    trial.start()
    with trial.no_call_fails(), faults.forking_server(trial) as unit:
        trial.wait(RETURN_S, lambda: unit.is_ready() or "--copies" in unit.output())
        trial.expect("it never turns ready", not trial.wait(BAD_RELEASE_S, unit.is_ready))
        trial.expect("its log names --copies", "--copies" in unit.output())
    trial.expect_none("calls that reached it", [it for it in trial.callers.calls if it.unit == unit.name])


def stop_with_running_work(trial: LedgerTrial) -> None:
    """A worker is stopped during its pool's task, and each unit during a request's subprocess."""
    slots = trial.start()
    with trial.no_call_fails():
        post = faults.stop_during_task(trial)
        trial.expect("the task ends, and its post is stored", post.id in trial.evidence().stored_posts())
        for slot in slots:
            call = faults.stop_during_request(trial, slot).result()
            trial.expect_none(f"failed requests under {slot.style}", [call] * call.failed)
            trial.until("the unit", trial.all_ready)
    trial.expect("each stop met running work", trial.site.printed("the task has begun") == 1 + len(slots))


def signal_under_shell(trial: LedgerTrial) -> None:
    """A unit whose application runs under `sh -c` gets SIGUSR2."""
    [slot] = [it for it in trial.start() if it.style == "shell"]
    before, processes = trial.site.assignments(), trial.site.roles(slot.unit)
    with trial.no_call_fails():
        faults.send_sigusr2(trial, slot)
        trial.await_traffic()
    trial.expect("the application gets it once", trial.site.printed("the ledger got SIGUSR2") == 1)
    trial.expect("no process ends", trial.site.roles(slot.unit) == processes)
    trial.expect_no_move(before)


ALL = (
    staging_from_dump,
    staging_from_snapshot,
    former_primary,
    former_primary_without_peers,
    lagging_replica,
    switchover,
    waiting_commits,
    two_primaries,
    stall_in_failover,
    hung_applications,
    endless_message,
    changed_password,
    password_by_restart,
    laptop,
    laptop_and_one_unit,
    laptop_behind_nat,
    timer_burst,
    slow_receivers,
    crashing_messages,
    crashing_timers,
    crashing_alarms,
    copies,
    forking_server,
    stop_with_running_work,
    signal_under_shell,
)
