"""The rows of `make demo NAME=links-intact`, in which no unit may step aside. Each docstring is its row's title."""

import statistics
import time

from chaos.ledger import database_faults as database
from chaos.ledger import unit_faults as faults
from chaos.ledger.links import DATABASE, Link, broken
from chaos.ledger.release import Release
from chaos.ledger.trial import POLL_S, RETURN_S, LedgerTrial
from chaos.links.judge import BROKEN_S, STAYS_S, nobody_steps_aside, nothing_restarts
from testbed import calls
from testbed.capture import captured, readable
from testbed.clusters.units import CLUSTER_PORT, PARTS
from testbed.rows import Finding

AWAY_S, APART_S, OVERLOAD_S = 60, 20, 120
# So many callers post without a pause. It counts as overload if calls take so many times as long as before.
CROWD, SLOWDOWN = 300, 5
# A link's failures are counted over a minute, so a fault that must not break it lasts longer than that.
ENDURED_S = 90
LOST_SHARE = 0.25


def rollout(trial: LedgerTrial, old: Release, peers: bool = False) -> None:
    """The last release is replaced, then the secret, and the release comes back. Each mix lasts until a link could break."""
    slots = trial.start(peers, release=old)
    with nobody_steps_aside(trial, all_stay_ready=False), trial.no_call_fails():
        for release in (trial.site.release, old):
            for slot in slots:
                faults.roll(trial, slot, release=release)
                if any(it.release != old for it in slots):
                    trial.wait(BROKEN_S + 10)
            if release != old:
                replace_secret(trial)


def replace_secret(trial: LedgerTrial) -> None:
    """Once the last old unit has gone, neither the old tokens nor the new ones are readable at the leader's machine."""
    site = trial.site
    units = [slot.unit for slot in site.slots]

    def is_protected() -> bool:
        return all(calls.call(it.address("application"), "POST /stalls/0").status == 403 for it in units)

    def have_changed() -> bool:
        return all("the old tokens are refused" in it.output() for it in units)

    trial.until("the applications' ports to be private", is_protected, RETURN_S)
    with captured(site.network, site.leader().name, range(CLUSTER_PORT, CLUSTER_PORT + len(PARTS))) as seen:
        old_tokens = site.tokens()
        site.admin("tokens", "--replace")
        trial.until("all units to change their tokens", have_changed, RETURN_S)
        site.admin("rebalance", "resume")
    trial.expect("no token is readable", bool(seen) and not readable(old_tokens, seen) + readable(site.tokens(), seen))


def expect_recovery(trial: LedgerTrial) -> None:
    """It also waits out the time that each unit has to find the database."""
    until = time.monotonic() + STAYS_S
    trial.expect_service(RETURN_S)
    trial.wait(until - time.monotonic())


def outage(trial: LedgerTrial, peers: bool = False) -> None:
    """No unit reaches the database for 60 s."""
    trial.start(peers)
    before = trial.site.assignments()
    with nobody_steps_aside(trial), nothing_restarts(trial):
        with database.away(trial):
            trial.wait(AWAY_S)
        expect_recovery(trial)
    if peers:
        trial.expect_no_move(before)


def failover(trial: LedgerTrial, peers: bool = False) -> None:
    """A replica is promoted. One standby finds it 20 s before the other units."""
    site = trial.site
    trial.start(peers)
    *late, early = site.machines(first=site.leader())
    trial.database.start_replica()
    with nobody_steps_aside(trial), nothing_restarts(trial):
        trial.database.shut_down()
        trial.wait(BROKEN_S)
        with broken(site, [Link(it, DATABASE) for it in late], trial.database.other):
            trial.database.switch_over()
            trial.wait(APART_S)
            trial.expect("only that unit has found it", trial.database.recent_clients() == {site.host(early)})
        expect_recovery(trial)


def overload(trial: LedgerTrial) -> None:
    """For two minutes, 300 callers post without a pause, beside 2,000 timers that block the applications."""
    callers = trial.callers

    def median_since(since: float) -> float:
        return statistics.median(it.ended - it.began for it in callers.calls if it.began > since)

    def keep_posting(number: int, until: float) -> None:
        while time.monotonic() < until and not callers.stopped.is_set():
            callers.send(callers.draft(f"crowd-{number}"), ("calls", "blocks")[number % 2])

    trial.start()
    trial.await_traffic()
    usual = median_since(trial.healthy_at)
    with nobody_steps_aside(trial, all_stay_ready=False):
        with faults.bad_jobs(trial, *faults.TIMER_BURST):
            began = time.monotonic()
            for number in range(CROWD):
                callers.begin(keep_posting, number, began + OVERLOAD_S)
            trial.wait(began + OVERLOAD_S - time.monotonic())
        slowdown = median_since(began) / usual
        trial.note(
            Finding("calls are slower by a factor of", f"{slowdown:.0f}", f"at least {SLOWDOWN}", slowdown >= SLOWDOWN)
        )
        trial.expect_service(RETURN_S)


def packet_loss(trial: LedgerTrial) -> None:
    """For 90 s, 25 % of the packets between the leader's unit and another are lost, in each direction."""
    site = trial.site
    trial.start()
    leader, standby, _ = site.machines(first=site.leader())
    with nobody_steps_aside(trial, all_stay_ready=False), nothing_restarts(trial):
        with site.network.lossy(leader, standby, LOST_SHARE):
            trial.wait(ENDURED_S)
        trial.expect_service(RETURN_S)


def slow_loop(trial: LedgerTrial) -> None:
    """For 90 s, each iteration of a Node.js application's event loop takes 0.4 s."""
    [unit] = [it.unit for it in trial.start() if it.style == "node"]
    before = trial.site.assignments()

    def answers_slowly() -> bool:
        began = time.monotonic()
        has_answered = calls.succeeds(unit.address("application"), "POST /stalls/0", **unit.proof("POST /stalls/0"))
        return has_answered and time.monotonic() - began >= faults.SLOW_ITERATION_S

    with nobody_steps_aside(trial, all_stay_ready=False), nothing_restarts(trial):
        with faults.slow_loop(trial):
            trial.until("the loop to be slow", answers_slowly, faults.TAKES_EFFECT_S)
            trial.wait(ENDURED_S)
        trial.expect_service(RETURN_S)
    trial.expect_no_move(before)


def crashes(trial: LedgerTrial) -> None:
    """For 90 s, one unit's application is killed whenever it is back."""
    slot, *_ = trial.start()
    until = time.monotonic() + ENDURED_S
    with nobody_steps_aside(trial, all_stay_ready=False):
        while time.monotonic() < until:
            faults.kill_application(trial, slot)
            trial.pause(POLL_S)
            trial.until("the application to be back", slot.unit.is_ready, RETURN_S)
        trial.expect_service(RETURN_S)


ALSO_WITH_PEERS = (rollout, outage, failover)
