"""The faults of `make trial NAME=soak`, and how a seed draws them."""

import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import NamedTuple

from chaos.ledger import database_faults as database
from chaos.ledger import links
from chaos.ledger import unit_faults as units
from chaos.ledger.cluster import EXIT_ON_PASSWORD, THREE_COPIES, Slot
from chaos.ledger.release import STYLES
from chaos.ledger.trial import LedgerTrial

# Two faults that use the same of these are never drawn together. Witnesses forget the timeline if all units stop at
# once, so the manual promises nothing about a former primary then.
DATABASE, ROLLOUT, TIMELINE, CRASH, LAPTOP = "database", "rollout", "timeline", "crash", "laptop"
# The units' packet filters, which a vanished unit clears when it returns.
FILTERS = "filters"
UPGRADE, ROLLBACK, BROKEN_LINKS = "upgrade", "rollback", "broken-links"
LATEST_START_S, SHORTEST_S, LONGEST_S = 8, 10, 35
MOST_ROUNDS = 10_000


class Fault(NamedTuple):
    """`cause` gets the unit that was drawn. It returns a block for the time of the fault, unless that is an event."""

    cause: Callable[..., object]
    uses: tuple[str, ...] = ()
    needs_peers: bool = False
    # Added to its drawn time, so that work which ends processes can get stopped, or a unit can step aside.
    extra_s: int = 0
    # Whether `cause` also gets a seed, which is the same when the round is played again.
    needs_seed: bool = False


def of_cluster(cause: Callable[..., object], *words: object, **named: object) -> Callable[[LedgerTrial, Slot], object]:
    return lambda trial, _: cause(trial, *words, **named)


@contextmanager
def with_settings(trial: LedgerTrial, slot: Slot, settings: dict[str, str]) -> Iterator[None]:
    units.roll(trial, slot, settings=settings)
    yield
    units.roll(trial, slot, settings={})


@contextmanager
def password_by_restart(trial: LedgerTrial, slot: Slot) -> Iterator[None]:
    with with_settings(trial, slot, EXIT_ON_PASSWORD), database.changed_password(trial):
        yield


@contextmanager
def laptop_at_election(trial: LedgerTrial, reaches_units: bool) -> Iterator[None]:
    with units.laptop(trial, reaches_units):
        trial.pause(SHORTEST_S)
        units.restart(trial, trial.site.leading_slot())
        yield


def broken_links(trial: LedgerTrial, slot: Slot, seed: str, database: bool = True) -> AbstractContextManager[None]:
    drawn = links.draw(seed, trial.site.machines(first=slot.unit), bool(trial.site.peers), database)
    trial.say(", ".join(map(str, drawn)))
    return links.broken(trial.site, drawn)


# All that an upgrade and a rollback meet.
MILD = {
    "application-killed": Fault(units.kill_application),
    "unit-killed": Fault(units.killed),
    "unit-frozen": Fault(units.frozen),
    "database-restarted": Fault(of_cluster(database.restarted), (DATABASE,)),
}
FAULTS = MILD | {
    "unit-vanishes": Fault(units.vanished, (FILTERS,)),
    BROKEN_LINKS: Fault(broken_links, (FILTERS, DATABASE), extra_s=30, needs_seed=True),
    "broken-unit-links": Fault(partial(broken_links, database=False), (FILTERS,), extra_s=30, needs_seed=True),
    "replace": Fault(of_cluster(units.roll), (ROLLOUT,)),
    "scale": Fault(of_cluster(units.further_unit)),
    "all-stopped": Fault(lambda trial, _: units.stopped(trial, *trial.site.slots), (TIMELINE,)),
    "release-crashes": Fault(of_cluster(units.further_unit, "crashes")),
    "release-never-listens": Fault(of_cluster(units.further_unit, "never-listens")),
    "second-service": Fault(of_cluster(units.further_unit, OTHER_SERVICE="chat")),
    "database-away": Fault(of_cluster(database.away), (DATABASE,)),
    "staging-from-dump": Fault(of_cluster(database.restored_dump), (DATABASE,)),
    "staging-from-snapshot": Fault(of_cluster(database.physical_copy), (DATABASE,)),
    "former-primary": Fault(of_cluster(database.former_primary), (DATABASE, TIMELINE), needs_peers=True),
    "waiting-commits": Fault(of_cluster(database.waiting_commits), (DATABASE, TIMELINE), needs_peers=True),
    "two-primaries": Fault(of_cluster(database.two_primaries), (DATABASE, TIMELINE), needs_peers=True),
    "stall-in-failover": Fault(of_cluster(database.fail_over_during_stall), (DATABASE,), needs_peers=True),
    "hung-application": Fault(units.stall),
    "endless-message": Fault(of_cluster(units.bad_jobs, *units.ENDLESS_MESSAGE), extra_s=60),
    "changed-password": Fault(of_cluster(database.changed_password), (DATABASE,)),
    "password-by-restart": Fault(password_by_restart, (DATABASE, ROLLOUT)),
    "laptop": Fault(of_cluster(laptop_at_election, reaches_units=False), (LAPTOP,)),
    "laptop-behind-nat": Fault(of_cluster(laptop_at_election, reaches_units=True), (LAPTOP,)),
    "timer-burst": Fault(of_cluster(units.bad_jobs, *units.TIMER_BURST)),
    "slow-receivers": Fault(of_cluster(units.bad_jobs, *units.SLOW_RECEIVERS)),
    "crashing-messages": Fault(of_cluster(units.bad_jobs, *units.CRASHING_MESSAGES), (CRASH,), extra_s=30),
    "crashing-timers": Fault(of_cluster(units.bad_jobs, *units.CRASHING_TIMERS), (CRASH,), extra_s=30),
    "crashing-alarms": Fault(of_cluster(units.bad_jobs, *units.CRASHING_ALARMS), extra_s=30),
    "crashing-tasks": Fault(of_cluster(units.bad_jobs, *units.CRASHING_TASKS), (CRASH,), extra_s=30),
    "copies": Fault(lambda trial, slot: with_settings(trial, slot, THREE_COPIES), (ROLLOUT,)),
    "forking-server": Fault(of_cluster(units.forking_server)),
    "stop-during-request": Fault(units.stop_during_request),
    "stop-during-task": Fault(of_cluster(units.stop_during_task)),
    "sigusr2": Fault(units.send_sigusr2),
}


class Draw(NamedTuple):
    name: str
    # The leader, or a unit by its style.
    target: str
    after_s: int
    for_s: int

    def __str__(self) -> str:
        return ":".join(map(str, self))

    @classmethod
    def parse(cls, text: str) -> "Draw":
        """What `str` gives, or only a name."""
        name, target, after_s, for_s = text.split(":") if ":" in text else (text, "leader", 0, 2 * SHORTEST_S)
        if name not in (*FAULTS, UPGRADE, ROLLBACK) or target not in ("leader", *STYLES):
            raise ValueError(text)
        return cls(name, target, int(after_s), int(for_s))

    def play(self, trial: LedgerTrial, fault: Fault) -> None:
        trial.pause(self.after_s)
        slot = trial.site.leading_slot() if self.target == "leader" else trial.site.slots[STYLES.index(self.target)]
        trial.say(f"{self.name} begins; if it needs a unit, that is {slot.unit.log.stem}")
        seed = [str(self)] if fault.needs_seed else []
        if isinstance(block := fault.cause(trial, slot, *seed), AbstractContextManager):
            with block:
                trial.pause(self.for_s + fault.extra_s)
        trial.say(f"{self.name} ends")


Round = tuple[Draw, ...]


class Plan:
    """The seed decides everything here. The clock decides only how many rounds are played."""

    def __init__(self, seed: int) -> None:
        self.random, self.peers = random.Random(seed), seed % 3 != 2
        self.upgrade, self.rollback = (self.draw(it, *self.random.sample([*MILD], 2)) for it in (UPGRADE, ROLLBACK))

    def draw(self, *names: str) -> Round:
        choice, between = self.random.choice, self.random.randint
        targets = ("leader", "leader", *STYLES)
        return tuple(
            Draw(it, choice(targets), between(0, LATEST_START_S), between(SHORTEST_S, LONGEST_S)) for it in names
        )

    def rounds(self) -> Iterator[Round]:
        """Deals from shuffled decks, so that every fault comes up. Even the shortest run breaks links."""
        names = [name for name, it in FAULTS.items() if self.peers or not it.needs_peers]
        deck = [BROKEN_LINKS]
        for _ in range(MOST_ROUNDS):
            if len(deck) < len(names):
                deck += self.random.sample(names, len(names))
            first = deck.pop(0)
            second = next(it for it in deck if it != first and set(FAULTS[first].uses).isdisjoint(FAULTS[it].uses))
            deck.remove(second)
            yield self.draw(first, second)
