"""The rows of `make demo-links`. The first line of each docstring is the row's title."""

from collections.abc import Iterator
from contextlib import contextmanager

from chaos.ledger.cluster import Slot
from chaos.ledger.database import login_url
from chaos.ledger.links import APPLICATION, DATABASE, SECOND_COPY, Link, both_ways, broken, draw, one_way
from chaos.ledger.trial import LedgerTrial
from chaos.links.judge import (
    KEPT_OUT,
    SETTLE_S,
    Breakage,
    break_and_heal,
    expect_return,
    health_answers,
    nobody_steps_aside,
    nothing_restarts,
    problems,
)
from chaos.up.cluster import MACHINES

OLD_NETWORK, NEW_NETWORK = MACHINES[:3], MACHINES[3:]


def start(trial: LedgerTrial, peers: bool = False, units: int = 3, **settings: str) -> list[str]:
    """Returns the machines, with the leader's first."""
    # With the absent replica in the URL, `status` would always fail.
    trial.site.store = f"{login_url(trial.database.primary)}?passfile={trial.database.passfile}"
    trial.start(peers, units, **settings)
    return trial.site.machines(first=trial.site.leader())


def leader_loses_database(trial: LedgerTrial) -> None:
    """The leader's unit loses only PostgreSQL."""
    break_and_heal(trial, [Link(start(trial)[0], DATABASE)])


def standby_loses_database(trial: LedgerTrial) -> None:
    """A standby's unit loses only PostgreSQL."""
    break_and_heal(trial, [Link(start(trial)[-1], DATABASE)])


def ports_closed(trial: LedgerTrial) -> None:
    """A unit's private ports are closed inbound."""
    *others, unit = start(trial)
    break_and_heal(trial, one_way(others, [unit]))


def cut_off(trial: LedgerTrial) -> None:
    """A unit is cut off from the other two."""
    *others, unit = start(trial)
    break_and_heal(trial, both_ways(others, [unit]))


def short(trial: LedgerTrial) -> None:
    """One of two units refuses connections to its application."""
    leader, standby = start(trial, units=2)
    break_and_heal(trial, [Link(leader, standby, APPLICATION, refused=True)])


def copy_behind_closed_port(trial: LedgerTrial) -> None:
    """A new unit has two copies, and the port of the second is closed."""
    site, members = trial.site, start(trial)
    links = [Link(it, site.free_machines[0], SECOND_COPY) for it in members]
    with broken(site, links), trial.no_call_fails():
        with health_answers(trial) as answers:
            unit = site.add("python", LEASEHOLD_COPIES="2").unit

            def has_shard() -> bool:
                trial.pause(2)
                return any(it["address"] == unit.at(SECOND_COPY) for it in site.assignments())

            trial.expect("the copy takes no shard", not trial.wait(SETTLE_S, has_shard))
        trial.expect("its unit never turns ready", (unit.name, "ready") not in answers)
        trial.expect_none("unready members", [it for it in answers if it[0] in members and it[1] != "ready"])
        message = links[0].message(site)
        trial.expect("its log and health path name the link", message in unit.output() and message in unit.health())
        trial.expect("`status` fails for it", message in problems(trial))
    with nothing_restarts(trial):
        expect_return(trial)


@contextmanager
def second_network(trial: LedgerTrial) -> Iterator[list[Link]]:
    """Starts three more units, which share only the database and HAProxy with the first three."""
    site, links = trial.site, both_ways(OLD_NETWORK, NEW_NETWORK)

    def has_decided(slot: Slot) -> bool:
        return KEPT_OUT in slot.unit.output() or slot.unit.is_ready()

    with broken(site, links):
        with trial.no_call_fails():
            new = [site.add("python") for _ in NEW_NETWORK]
            trial.wait(SETTLE_S, lambda: all(map(has_decided, new)))
            trial.await_traffic()
        trial.expect_none(
            "new units that are not kept out", [it.unit.name for it in new if KEPT_OUT not in it.unit.output()]
        )
        yield links


def other_network(trial: LedgerTrial) -> None:
    """Three more units start in another network, and the leader stops."""
    start(trial)
    with nothing_restarts(trial):
        with second_network(trial) as links:
            trial.site.remove(leader := trial.site.leading_slot())
            breakage = Breakage(trial, links)
            breakage.expect_group([set(OLD_NETWORK) - {leader.unit.name}])
            breakage.expect_named(KEPT_OUT)
            breakage.expect_no_change()
        expect_return(trial)


def move(trial: LedgerTrial) -> None:
    """The service moves to another network: the new units start, and then all old ones stop."""
    start(trial)
    with second_network(trial) as links:
        trial.site.remove(*(it for it in trial.site.slots if it.unit.name in OLD_NETWORK))
        breakage = Breakage(trial, links)
        breakage.expect_group([set(NEW_NETWORK)])
        breakage.expect_no_change()


def links_ignored(trial: LedgerTrial) -> None:
    """With --ignore-broken-links, a unit that loses PostgreSQL stays ready and keeps its shards."""
    *_, unit = start(trial, LEASEHOLD_IGNORE_BROKEN_LINKS="true")
    before = trial.site.assignments()
    with nobody_steps_aside(trial), broken(trial.site, [Link(unit, DATABASE, refused=True)]):
        trial.wait(SETTLE_S)
        trial.expect_no_move(before)
        trial.expect("calls fail", any(it.failed for it in trial.callers.calls))
    expect_return(trial)


def seeded(trial: LedgerTrial, seed: int, units: int, peers: bool) -> None:
    break_and_heal(trial, draw(seed, start(trial, peers, units), peers))


ALL = (
    leader_loses_database,
    standby_loses_database,
    ports_closed,
    copy_behind_closed_port,
    cut_off,
    other_network,
    move,
    links_ignored,
)
# For each seed: how many units there are, and whether they have --peers.
SEEDS = dict(enumerate([(3, False)] * 4 + [(4, False)] * 4 + [(3, True)] * 4, 1))
