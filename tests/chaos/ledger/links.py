"""Broken links among units and their database: how to draw and cause them, and which units may serve meanwhile."""

import itertools
import random
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from chaos.ledger.cluster import Ledger
from testbed.checks import Failed
from testbed.clusters.units import CLUSTER_PORT
from testbed.stores.postgres import PostgresServer

DATABASE = "the database"
MANAGER, APPLICATION, SECOND_COPY = CLUSTER_PORT, CLUSTER_PORT + 2, CLUSTER_PORT + 4
MOST_DRAWS = 100


class Link(NamedTuple):
    """From a unit's machine to a port of another, or to the database. Unless it is refused, packets are dropped."""

    source: str
    target: str
    port: int | None = None
    refused: bool = False

    def __str__(self) -> str:
        target = f"{self.target}:{self.port}" if self.port else self.target
        return f"{self.source} to {target} is {'refused' if self.refused else 'dropped'}"

    def message(self, site: Ledger) -> str:
        """How the product names it."""
        return f"cannot reach {site.host(self.target)}:{self.port}" if self.port else f"cannot reach {DATABASE}"


def one_way(sources: Iterable[str], targets: Iterable[str]) -> list[Link]:
    return [Link(*it) for it in itertools.product(sources, targets, (MANAGER, APPLICATION))]


def both_ways(some: Sequence[str], others: Sequence[str]) -> list[Link]:
    return one_way(some, others) + one_way(others, some)


@contextmanager
def broken(site: Ledger, links: Iterable[Link], server: PostgresServer | None = None) -> Iterator[None]:
    """The database is `server`, or else the present primary."""
    server = server or site.database.primary
    with ExitStack() as rules:
        for link in links:
            target = (link.target, link.port) if link.port else (server.name, server.port)
            rules.enter_context(site.network.blocked(link.source, *target, refused=link.refused))
        yield


class Topology(NamedTuple):
    """Works out the right outcome by trying every group. It asks the product nothing."""

    units: Sequence[str]
    broken: Sequence[Link]
    # Whether all units are witnesses.
    peers: bool

    def has_database(self, unit: str) -> bool:
        return not any((it.source, it.target) == (unit, DATABASE) for it in self.broken)

    def managers_reached(self, unit: str) -> set[str]:
        """Those of the other units."""
        return set(self.units) - {unit} - {it.target for it in self.broken if (it.source, it.port) == (unit, MANAGER)}

    def can_lead(self, unit: str) -> bool:
        return not self.peers or 1 + len(self.managers_reached(unit)) > len(self.units) / 2

    def can_serve(self, group: set[str]) -> bool:
        is_split = any(it.source in group and it.target in (*group, DATABASE) for it in self.broken)
        return not is_split and any(map(self.can_lead, group))

    def largest_groups(self) -> list[set[str]]:
        for size in range(len(self.units), 0, -1):
            if groups := list(filter(self.can_serve, map(set, itertools.combinations(self.units, size)))):
                return groups
        return []

    def sees_an_outage(self, unit: str) -> bool:
        """It lacks the database, and so do all that it reaches. It may then stay ready, and fail its calls."""
        reached = self.managers_reached(unit)
        return bool(reached) and not any(map(self.has_database, (unit, *reached)))

    def seems_dead(self, unit: str, group: set[str]) -> bool:
        return not self.has_database(unit) and not any(unit in self.managers_reached(it) for it in group)


def draw(seed: int | str, units: Sequence[str], peers: bool, database: bool = True) -> list[Link]:
    """A set in which some group can serve, and every other unit can know that it must not."""
    chance = random.Random(seed)
    pairs = [*itertools.permutations(units, 2), *((it, DATABASE) for it in units if database)]
    for _ in range(MOST_DRAWS):
        links = []
        for source, target in chance.sample(pairs, chance.randint(2, len(units) + 1)):
            ports = [None] if target == DATABASE else chance.choice(([MANAGER], [APPLICATION], [MANAGER, APPLICATION]))
            links += [Link(source, target, port, refused=chance.random() < 0.5) for port in ports]
        topology = Topology(units, links, peers)
        if topology.largest_groups() and not any(map(topology.sees_an_outage, units)):
            return links
    raise Failed(f"the seed {seed} gives no set of links in which a group can serve")
