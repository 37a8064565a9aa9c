"""Broken links among units and their database: how to draw and cause them, and which units may serve meanwhile."""

import enum
import itertools
import random
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import NamedTuple

from chaos.ledger.cluster import Ledger
from testbed import stranger
from testbed.checks import Failed
from testbed.clusters.units import CLUSTER_PORT
from testbed.stores.postgres import PostgresServer
from testbed.unsteady import delayed, flapping

DATABASE = "the database"
# How the product says why a unit is not ready.
CANNOT_REACH, NO_LEASE, LOST_ADDRESS = "cannot reach", "gets no lease from the leader", "no longer has the address"
MANAGER, APPLICATION, SECOND_COPY = CLUSTER_PORT, CLUSTER_PORT + 2, CLUSTER_PORT + 4
DOWN_S, UP_S, ROUND_TRIP_S = 11, 4, 1
MOST_DRAWS = 100


class Damage(enum.Enum):
    """What is wrong with a link."""

    DROPPED = "is dropped"
    REFUSED = "is refused"
    LARGE_PACKETS = "loses large packets"
    FLAPPING = f"is down for {DOWN_S} s and up for {UP_S} s"
    MISDIRECTED = "leads to a stranger"
    # These two are for links to the database.
    SLOW = f"takes {ROUND_TRIP_S} s"
    ONE_SESSION = "keeps one session, and gets no new one"


class Link(NamedTuple):
    """From a unit's machine to a port of another, or to the database."""

    source: str
    target: str
    port: int | None = None
    damage: Damage = Damage.DROPPED

    def __str__(self) -> str:
        target = f"{self.target}:{self.port}" if self.port else self.target
        return f"{self.source} to {target} {self.damage.value}"

    @property
    def is_marginal(self) -> bool:
        """Whether it works so far that its unit may either serve or step aside."""
        return self.damage in (Damage.SLOW, Damage.ONE_SESSION)

    def is_named_in(self, text: str, site: Ledger) -> bool:
        if self.is_marginal and NO_LEASE in text:
            return True
        target = f"{site.host(self.target)}:{self.port}" if self.port else DATABASE
        return f"{CANNOT_REACH} {target}" in text


def one_way(sources: Iterable[str], targets: Iterable[str], damage: Damage = Damage.DROPPED) -> list[Link]:
    return [Link(*it, damage) for it in itertools.product(sources, targets, (MANAGER, APPLICATION))]


def both_ways(some: Sequence[str], others: Sequence[str], damage: Damage = Damage.DROPPED) -> list[Link]:
    return one_way(some, others, damage) + one_way(others, some, damage)


@contextmanager
def one_session_left(site: Ledger, unit: str, server: PostgresServer) -> Iterator[None]:
    with site.network.new_connections_dropped(unit, server.name, server.port):
        site.database.leave_one_session(site.host(unit))
        yield


def damaged(site: Ledger, link: Link, server: PostgresServer) -> AbstractContextManager[None]:
    """A flapping link is down for the whole block."""
    network = site.network
    target, port = (link.target, link.port) if link.port else (server.name, server.port)
    match link.damage:
        case Damage.DROPPED | Damage.FLAPPING:
            return network.dropped(link.source, target, port)
        case Damage.REFUSED:
            return network.refused(link.source, target, port)
        case Damage.LARGE_PACKETS:
            return network.large_packets_dropped(link.source, target, port)
        case Damage.MISDIRECTED:
            return network.misdirected(link.source, target, port, stranger.PORT)
        case Damage.SLOW:
            return delayed(network, link.source, target, ROUND_TRIP_S)
        case Damage.ONE_SESSION:
            return one_session_left(site, link.source, server)


@contextmanager
def broken(site: Ledger, links: Sequence[Link], server: PostgresServer | None = None) -> Iterator[None]:
    """The database is `server`, or else the present primary. All flapping links are down at the same time."""
    server = server or site.database.primary

    @contextmanager
    def all_damaged(some: Iterable[Link]) -> Iterator[None]:
        with ExitStack() as damages:
            for link in some:
                damages.enter_context(damaged(site, link, server))
            yield

    lasting = [it for it in links if it.damage != Damage.FLAPPING]
    recurring = [it for it in links if it.damage == Damage.FLAPPING]
    with all_damaged(lasting), flapping(lambda: all_damaged(recurring), DOWN_S, UP_S):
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

    def variants(self) -> Iterator["Topology"]:
        """Each way to count the marginal links as broken or as working."""
        certain = [it for it in self.broken if not it.is_marginal]
        marginal = [it for it in self.broken if it.is_marginal]
        for count in range(len(marginal) + 1):
            for chosen in itertools.combinations(marginal, count):
                yield self._replace(broken=[*certain, *chosen])

    def allowed_groups(self) -> list[set[str]]:
        return [group for variant in self.variants() for group in variant.largest_groups()]

    def has_right_outcome(self) -> bool:
        """Whether some group can serve, and every other unit can know that it must not."""
        return all(it.largest_groups() and not any(map(it.sees_an_outage, it.units)) for it in self.variants())

    def sees_an_outage(self, unit: str) -> bool:
        """It lacks the database, and so do all that it reaches. It may then stay ready, and fail its calls."""
        reached = self.managers_reached(unit)
        return bool(reached) and not any(map(self.has_database, (unit, *reached)))

    def seems_dead(self, unit: str, group: set[str]) -> bool:
        return not self.has_database(unit) and not any(unit in self.managers_reached(it) for it in group)


def draw_links(chance: random.Random, source: str, target: str, sidecars: bool) -> list[Link]:
    """The broken links from a unit to another, or to the database."""
    damages = [Damage.DROPPED, Damage.REFUSED, Damage.LARGE_PACKETS]
    if target == DATABASE:
        return [Link(source, target, damage=chance.choice([*damages, Damage.FLAPPING, Damage.SLOW]))]

    # A sidecar keeps trying until a flapping link is up again, so that link may be merely slow for the unit.
    if not sidecars:
        damages.append(Damage.FLAPPING)
    damage = chance.choice(damages)

    # The MTU belongs to the path between two machines, and not to a port or a direction.
    if damage == Damage.LARGE_PACKETS:
        return both_ways([source], [target], damage)
    ports = chance.choice(([MANAGER], [APPLICATION], [MANAGER, APPLICATION]))
    return [Link(source, target, port, damage) for port in ports]


def draw(
    seed: int | str, units: Sequence[str], peers: bool, database: bool = True, sidecars: bool = False
) -> list[Link]:
    """A set that has a right outcome."""
    chance = random.Random(seed)
    pairs = [*itertools.permutations(units, 2), *((it, DATABASE) for it in units if database)]
    for _ in range(MOST_DRAWS):
        links = []
        for source, target in chance.sample(pairs, chance.randint(2, len(units) + 1)):
            links += draw_links(chance, source, target, sidecars)
        if Topology(units, links, peers).has_right_outcome():
            return links
    raise Failed(f"the seed {seed} gives no set of links in which a group can serve")
