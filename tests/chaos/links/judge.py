"""The judgements that the rows of `make demo NAME=links` share."""

import math
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from chaos.ledger.links import CANNOT_REACH, LOST_ADDRESS, NO_LEASE, Link, Topology, broken
from chaos.ledger.trial import POLL_S, RETURN_S, LedgerTrial
from testbed.clusters.units import CUT_OFF, Unit
from testbed.unsteady import in_background

STEPS_ASIDE, RETURNS = "this unit steps aside", "this unit may lead and take shards from now on"
KEPT_OUT = "neither leads nor takes shards"
# The manual's times: until a link counts as broken, and until one group serves.
BROKEN_S, SETTLE_S = 15, 60
# A unit that returned wrongly would have done so, and have stepped aside again.
STAYS_S = 2 * BROKEN_S + 5
# How much longer than its bound an outcome is waited for, so that a late one is measured.
LATE_S = 20


def units_of(trial: LedgerTrial) -> list[Unit]:
    return [it.unit for it in trial.site.slots]


def problems(trial: LedgerTrial) -> str:
    """Those for which `status` fails."""
    status = trial.site.run("status")
    return "\n".join(it for it in status.stdout.splitlines() if it.startswith("!")) if status.returncode else ""


def await_outcome(trial: LedgerTrial, what: str, since: float, flaws: Callable[[], Iterator[str]]) -> None:
    """Waits until there is no flaw. Only the first is looked for, so cheap questions spare costly ones."""
    last = None
    while flaw := next(flaws(), None):
        if flaw != last:
            trial.say(f"after {time.monotonic() - since:.0f} s, {flaw}")
        if time.monotonic() > since + SETTLE_S + LATE_S:
            trial.expect_within(f"{what} after", math.inf, SETTLE_S)
            made = [it for it in trial.callers.calls if it.began > since]
            trial.say(f"{sum(not it.succeeded for it in made)} of {len(made)} calls have failed or still wait")
            trial.give_up(f"this to end: {flaw}")
        last = flaw
        trial.pause(POLL_S)
    trial.expect_within(f"{what} after", time.monotonic() - since, SETTLE_S)


def flaws_of_service(trial: LedgerTrial, group: set[str]) -> Iterator[str]:
    """The group must have HAProxy's calls and all shards. Each member must serve small and large posts in each."""
    site, callers = trial.site, trial.callers
    if (rotation := site.in_rotation()) != group:
        yield f"HAProxy uses {sorted(rotation)}"
    owners = {it["address"] or "nobody" for it in site.report("shards") or ()}
    if not owners:
        yield "no leader answers"
    if others := owners - {site.units[it].address("application") for it in group}:
        yield f"shards are with {sorted(others)}"
    # The application finds the owner on one route, and the gateway on the other.
    posts = [
        trial.threads.submit(callers.send, draft(key), route, site.units[name].public)
        for key in site.key_of_each_shard()
        for draft in (callers.draft, callers.draft_large)
        for route in ("calls", "blocks")
        for name in group
    ]
    failed = [it.result() for it in posts if it.result().failed]
    for call in failed:
        yield f"a ready unit fails a {'large' if call.body.memo else 'small'} post: {call}"


@contextmanager
def health_answers(trial: LedgerTrial) -> Iterator[set[tuple[str, str]]]:
    """Collects each unit's name with all that its health path says during the block."""
    answers: set[tuple[str, str]] = set()

    def watch(ended: threading.Event) -> None:
        while not ended.wait(POLL_S):
            # On a busy machine, a question may time out.
            answers.update((it.name, text) for it in units_of(trial) if (text := it.health()))

    with in_background(watch):
        yield answers


@contextmanager
def nothing_restarts(trial: LedgerTrial) -> Iterator[None]:
    """Judges the units that run throughout. A newcomer's application may end because `join()` finds no leader."""
    before = {it: trial.site.applications(it.unit) for it in trial.site.slots}
    yield
    kept = before.keys() & trial.site.slots
    changed = [it.unit.name for it in kept if trial.site.applications(it.unit) != before[it]]
    trial.expect_none("restarted applications", changed)


@contextmanager
def nobody_steps_aside(trial: LedgerTrial, all_stay_ready: bool = True) -> Iterator[None]:
    with health_answers(trial) as answers:
        yield
    trial.expect("no unit logs that it steps aside", not trial.site.printed(STEPS_ASIDE))
    if all_stay_ready:
        trial.expect_none("unready answers", [it for it in answers if it[1] != "ready"])
    else:
        trial.expect_none("unready answers that blame a link", [it for it in answers if it[1] == CUT_OFF])
        lines = [line for unit in units_of(trial) for line in unit.output().splitlines() if "not ready:" in line]
        blaming = [it for it in lines if any(words in it for words in (CANNOT_REACH, NO_LEASE, LOST_ADDRESS))]
        trial.expect_none("logged reasons for unreadiness that name a link", blaming)


class Breakage:
    """One set of broken links. Its bounds count from `since`."""

    def __init__(self, trial: LedgerTrial, links: Sequence[Link]) -> None:
        self.trial, self.site, self.since = trial, trial.site, time.monotonic()
        self.topology = Topology([it.name for it in units_of(trial)], links, bool(trial.site.peers))
        # The ready units, when they were last asked.
        self.group: set[str] = set()

    def others(self) -> list[Unit]:
        return [it for it in units_of(self.trial) if it.name not in self.group]

    def flaws_of_group(self, allowed: list[set[str]]) -> Iterator[str]:
        self.group = {it.name for it in units_of(self.trial) if it.is_ready()}
        if self.group not in allowed:
            yield f"the ready units are {sorted(self.group)}"
        yield from flaws_of_service(self.trial, self.group)

    def expect_group(self, allowed: list[set[str]]) -> None:
        self.trial.say(f"the ready units must be {' or '.join(str(sorted(it)) for it in allowed)}")
        flaws = partial(self.flaws_of_group, allowed)
        await_outcome(self.trial, "the right units are ready and serve every shard", self.since, flaws)

    def names_link(self, text: str, unit: Unit) -> bool:
        own_links = [it for it in self.topology.broken if unit.name in (it.source, it.target)]
        return any(it.is_named_in(text, self.site) for it in own_links)

    def flaws_of_naming(self, logged: str) -> Iterator[str]:
        """Each unit outside the group must log one of its links in a line with these words."""
        for unit in self.others():
            if (health := unit.health()) != CUT_OFF:
                yield f"{unit.name} says {health!r}"
            if not any(logged in it and self.names_link(it, unit) for it in unit.output().splitlines()):
                yield f"{unit.log.name} has no line with {logged!r} and the link"

        found = problems(self.trial)
        for unit in self.others():
            if not self.names_link(found, unit) and not self.topology.seems_dead(unit.name, self.group):
                yield f"`status` has no problem with a link of {unit.name}"

    def expect_named(self, logged: str) -> None:
        flaws = partial(self.flaws_of_naming, logged)
        await_outcome(self.trial, "logs and `status` name the links, and health paths name no address", self.since, flaws)

    def expect_service_from_bound_on(self) -> None:
        """Judges a set with a marginal link. Its unit may stay ready, so all can look right before the harm shows."""
        trial = self.trial
        allowed = self.topology.allowed_groups()
        trial.wait(self.since + SETTLE_S - time.monotonic())

        trial.expect_none(f"flaws of the service after {SETTLE_S} s", list(self.flaws_of_group(allowed)))
        trial.say(f"the ready units are {sorted(self.group)}")
        trial.expect_none("flaws in how the others name their links", list(self.flaws_of_naming(STEPS_ASIDE)))

        with trial.no_call_fails():
            trial.wait(STAYS_S)
        trial.expect_none("flaws of the service after that", list(self.flaws_of_group(allowed)))

    def expect_no_change(self) -> None:
        trial = self.trial

        def logged_changes() -> list[int]:
            """A unit that is aside may log that again, with another of its broken links."""
            return [it.output().count(STEPS_ASIDE if it.name in self.group else RETURNS) for it in units_of(trial)]

        before = logged_changes()
        with trial.no_call_fails(), health_answers(trial) as answers:
            trial.wait(STAYS_S)
        changes = [(name, text) for name, text in answers if (text == "ready") != (name in self.group)]
        trial.expect_none(f"changes of readiness in {STAYS_S} s", changes)
        trial.expect("no unit steps aside or returns meanwhile", logged_changes() == before)
        trial.expect_none("flaws of the service after that", list(flaws_of_service(trial, self.group)))


def expect_return(trial: LedgerTrial) -> None:
    """Call it when the links have healed."""
    site = trial.site
    trial.expect_service(SETTLE_S, "after healing, all units serve within")
    executors = sum(len(site.applications(it)) for it in units_of(trial))
    trial.until("each copy to own its share", lambda: site.settled(executors), RETURN_S)
    trial.until("`status` to exit with 0", lambda: site.run("status").returncode == 0, RETURN_S)
    silent = [it.name for it in units_of(trial) if it.output().rfind(RETURNS) < it.output().rfind(STEPS_ASIDE)]
    trial.expect_none("units that have not logged their return", silent)


def break_and_heal(trial: LedgerTrial, links: Sequence[Link]) -> None:
    trial.say(f"{trial.site.leader().name} leads; {', '.join(map(str, links))}")
    with nothing_restarts(trial):
        with broken(trial.site, links):
            breakage = Breakage(trial, links)
            if any(it.is_marginal for it in links):
                breakage.expect_service_from_bound_on()
            else:
                breakage.expect_group(breakage.topology.largest_groups())
                breakage.expect_named(STEPS_ASIDE)
                breakage.expect_no_change()
        expect_return(trial)
