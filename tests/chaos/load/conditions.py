"""What a healthy service meets, and how a seed deals it out.

A condition lasts for a `with` block. It yields a check, which judges the last so many seconds: that the condition had its
effect, and that the service still served. The check is run when no other condition can hide either.
"""

import os
import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from typing import NamedTuple

from chaos.load.trial import Trial, median_s
from testbed.clusters.fleet import POSTGRES
from testbed.clusters.units import Variables
from testbed.processes import Child
from testbed.unsteady import delayed
from testbed.workloads.crowds import SERVED, Crowd

UNITS = 3
ROUND_TRIP_S = 0.3
SPINNERS_PER_CORE = 15
# The first number keeps the service busy, and the second is several times what it can serve.
FEW_CALLERS, FLOOD = 30, 3000
CALLED_KEYS = 1000
CHAT_USERS = 2000
# The limit of a full server or port, and how many more clients come than it admits.
PLACES, SURPLUS = 100, 20

Check = Callable[[float], None]


def callers(trial: Trial, count: int, path: str) -> Crowd:
    return Crowd(trial.fleet, "callers", count, trial.addresses(), path, CALLED_KEYS)


def clients(trial: Trial, count: int, path: str, rooms: int = 1) -> Crowd:
    return Crowd(trial.fleet, "clients", count, trial.addresses(), path, rooms)


def typical_call_s(trial: Trial) -> float:
    return median_s([trial.call(address, key) for address, key in zip(trial.addresses(), trial.keys, strict=False)])


@contextmanager
def limiter(trial: Trial, status: str) -> Iterator[Check]:
    def check(last_s: float) -> None:
        counts = crowd.counts(last_s)
        trial.expect_at_least(f"calls that the limiter answers with {status}", counts[status], 1)
        trial.expect_at_least("calls that it lets through", counts[SERVED], 1)

    trial.limiter_file.write_text(status)
    with callers(trial, FEW_CALLERS, "/rooms/k{}/add") as crowd:
        yield check
    trial.limiter_file.write_text("")


@contextmanager
def full(trial: Trial, places: int, rooms: int) -> Iterator[Check]:
    def check(_last_s: float) -> None:
        present = crowd.present()
        trial.expect_at_least("clients that have a place", present, places // 2)
        trial.expect_at_least("clients that have none", places + SURPLUS - present, 1)

    with clients(trial, places + SURPLUS, "/rooms/r{}/echo", rooms) as crowd:
        yield check


@contextmanager
def slow_database(trial: Trial) -> Iterator[Check]:
    def check(last_s: float) -> None:
        trial.expect_at_least("calls served by the slow database", crowd.counts(last_s)[SERVED], 1)
        trial.expect_at_least("milliseconds of a call", round(1000 * typical_call_s(trial)), round(1000 * ROUND_TRIP_S))

    with ExitStack() as links:
        for unit in trial.fleet.running():
            links.enter_context(delayed(trial.fleet.network, unit.name, POSTGRES, ROUND_TRIP_S))
        with callers(trial, FEW_CALLERS, "/any/k{}/add") as crowd:
            yield check


@contextmanager
def cpu_shortage(trial: Trial) -> Iterator[Check]:
    def check(last_s: float) -> None:
        for spinner in spinners:
            spinner.must_run()
        trial.expect_at_least("calls served while CPU is short", crowd.counts(last_s)[SERVED], 1)

    count = SPINNERS_PER_CORE * len(os.sched_getaffinity(0))
    spinners = [Child(trial.fleet, "spinner", ["sh", "-c", "while :; do :; done"]) for _ in range(count)]
    with callers(trial, FEW_CALLERS, "/any/k{}/compute") as crowd:
        yield check
    for spinner in spinners:
        spinner.kill()


@contextmanager
def flood(trial: Trial) -> Iterator[Check]:
    def check(last_s: float) -> None:
        counts = crowd.counts(last_s)
        trial.expect_at_least("calls of the flood that fail", counts.total() - counts[SERVED], 1)
        trial.expect_at_least("those that are served", counts[SERVED], 1)

    with callers(trial, FLOOD, "/any/k{}/compute") as crowd:
        yield check


@contextmanager
def chat_crowd(trial: Trial) -> Iterator[Check]:
    def check(_last_s: float) -> None:
        trial.expect_at_least("users in the chat", crowd.present(), 1)

    with clients(trial, CHAT_USERS, "/rooms/hall/chat") as crowd:
        yield check


class Condition(NamedTuple):
    title: str
    impose: Callable[[Trial], AbstractContextManager[Check]]
    # A cap on connections, as variables of the units. It holds from their start.
    cap: Variables | None = None
    needs_many_connections: bool = False


CONDITIONS = {
    "limiter-429": Condition("a rate limiter answers 429", partial(limiter, status="429")),
    "limiter-503": Condition("a rate limiter answers 503", partial(limiter, status="503")),
    "full-server": Condition(
        "one room fills its server",
        partial(full, places=PLACES, rooms=1),
        cap={"MOST_CONNECTIONS": PLACES},
        needs_many_connections=True,
    ),
    "full-port": Condition(
        "WebSockets fill all ports",
        partial(full, places=UNITS * PLACES, rooms=30),
        cap={"LEASEHOLD__LIMITS__CONNECTIONS": PLACES},
        needs_many_connections=True,
    ),
    "slow-database": Condition(f"the database is {ROUND_TRIP_S} s away", slow_database),
    "cpu-shortage": Condition("all are short of CPU", cpu_shortage),
    "flood": Condition(f"{FLOOD:,} callers give up after 2 s", flood, needs_many_connections=True),
    "chat-crowd": Condition(f"{CHAT_USERS:,} users enter a quadratic chat", chat_crowd, needs_many_connections=True),
}


def go_together(names: list[str]) -> bool:
    """One's cap would keep the other's crowd out."""
    chosen = [CONDITIONS[it] for it in names]
    return not any(it.cap for it in chosen) or sum(it.needs_many_connections for it in chosen) == 1


def deal(seed: str) -> list[list[str]]:
    """Ordered pairs, in which each condition occurs once."""
    chance, names = random.Random(seed), list(CONDITIONS)
    while True:
        chance.shuffle(names)
        pairs = [names[first : first + 2] for first in range(0, len(names), 2)]
        if all(map(go_together, pairs)):
            return pairs
