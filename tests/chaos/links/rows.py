"""The rows of `make demo NAME=links`. The first line of each docstring is the row's title."""

import itertools
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from chaos.ledger.cluster import Slot
from chaos.ledger.database import login_url
from chaos.ledger.links import (
    APPLICATION,
    DATABASE,
    LOST_ADDRESS,
    SECOND_COPY,
    Damage,
    Link,
    both_ways,
    broken,
    draw,
    one_way,
)
from chaos.ledger.trial import RETURN_S, LedgerTrial
from chaos.links.judge import (
    KEPT_OUT,
    SETTLE_S,
    Breakage,
    await_outcome,
    break_and_heal,
    expect_return,
    health_answers,
    nobody_steps_aside,
    nothing_restarts,
    problems,
)
from chaos.up.cluster import MACHINES
from testbed.clusters.units import CUT_OFF
from testbed.stranger import stranger_on
from testbed.unsteady import in_background

PROBE_PATH = "/.well-known/leasehold-member"
CALL_PATH = "/.well-known/leasehold-call"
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


def application_ports_closed(trial: LedgerTrial) -> None:
    """The application's port is closed on all units, so only one can serve."""
    pairs = itertools.permutations(start(trial), 2)
    break_and_heal(trial, [Link(source, target, APPLICATION) for source, target in pairs])


def large_packets_to_database(trial: LedgerTrial) -> None:
    """Large packets vanish between a standby's unit and PostgreSQL."""
    *_, unit = start(trial)
    break_and_heal(trial, [Link(unit, DATABASE, damage=Damage.LARGE_PACKETS)])


def large_packets_to_units(trial: LedgerTrial) -> None:
    """Large packets vanish between a unit and the other two."""
    *others, unit = start(trial)
    break_and_heal(trial, both_ways(others, [unit], Damage.LARGE_PACKETS))


def flapping(trial: LedgerTrial) -> None:
    """A unit is cut off from the other two for 11 s of every 15."""
    *others, unit = start(trial)
    break_and_heal(trial, both_ways(others, [unit], Damage.FLAPPING))


def slow_database(trial: LedgerTrial) -> None:
    """A round trip from the leader's unit to PostgreSQL takes a second."""
    leader, *_ = start(trial)
    break_and_heal(trial, [Link(leader, DATABASE, damage=Damage.SLOW)])


def one_session_left(trial: LedgerTrial) -> None:
    """The leader's unit keeps only the session that renews its row, and can open no other."""
    leader, *_ = start(trial)
    break_and_heal(trial, [Link(leader, DATABASE, damage=Damage.ONE_SESSION)])


def stranger(trial: LedgerTrial) -> None:
    """At the address of one unit's application, the other units find a stranger that answers 503."""
    *others, unit = start(trial)
    with stranger_on(trial.site.network, unit) as paths:
        break_and_heal(trial, [Link(it, unit, APPLICATION, Damage.MISDIRECTED) for it in others])
    trial.expect("the stranger has been probed", PROBE_PATH in paths)
    # Only gateways probe a new connection. The signed calls between executors go without a probe.
    trial.expect_none("callers' requests that it has got", [it for it in paths if it not in (PROBE_PATH, CALL_PATH)])


def twelve_units(trial: LedgerTrial) -> None:
    """Among twelve units, one cannot reach the application of another, for which it gets a call each second."""
    site, callers = trial.site, trial.callers
    *_, source, target = start(trial, units=12)
    owners = site.owners()
    key = next(it for it in site.key_of_each_shard() if owners[site.shard_of(it)] == target)

    def keep_calling(ended: threading.Event) -> None:
        while not ended.wait(1):
            callers.begin(callers.send, callers.draft(key), "blocks", site.units[source].public)

    with in_background(keep_calling):
        break_and_heal(trial, [Link(source, target, APPLICATION)])


def lost_address(trial: LedgerTrial) -> None:
    """The machine of the only unit gets another address, and later its old one."""
    [machine] = start(trial, units=1)
    unit = trial.site.units[machine]
    old_address = unit.host

    def flaws() -> Iterator[str]:
        health = unit.health()
        if health != CUT_OFF:
            yield f"{machine} says {health!r}"
        if f"{LOST_ADDRESS} {old_address}" not in unit.output():
            yield f"{unit.log.name} does not name the address"

    with trial.site.network.readdressed(machine) as new_address:
        unit.host = new_address
        await_outcome(trial, "the unit is unready and logs the address", time.monotonic(), flaws)
    unit.host = old_address
    trial.expect_service(RETURN_S)


def short(trial: LedgerTrial) -> None:
    """One of two units refuses connections to its application."""
    leader, standby = start(trial, units=2)
    break_and_heal(trial, [Link(leader, standby, APPLICATION, Damage.REFUSED)])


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
        trial.expect("its log names the link", links[0].is_named_in(unit.output(), site))
        health = unit.health()
        trial.expect("its health path names no address", "waits for contact" in health and unit.host not in health)
        trial.expect("`status` fails for it", links[0].is_named_in(problems(trial), site))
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
    with nobody_steps_aside(trial), broken(trial.site, [Link(unit, DATABASE, damage=Damage.REFUSED)]):
        trial.wait(SETTLE_S)
        trial.expect_no_move(before)
        trial.expect("calls fail", any(it.failed for it in trial.callers.calls))
    expect_return(trial)


class Layout(NamedTuple):
    """The cluster in which a seed breaks links."""

    units: int
    peers: bool = False
    sidecar_mode: str | None = None


def seeded(trial: LedgerTrial, seed: int, layout: Layout) -> None:
    trial.site.sidecar_mode = layout.sidecar_mode
    machines = start(trial, layout.peers, layout.units)
    break_and_heal(trial, draw(seed, machines, layout.peers, sidecars=bool(layout.sidecar_mode)))


ALL = (
    leader_loses_database,
    standby_loses_database,
    ports_closed,
    copy_behind_closed_port,
    cut_off,
    large_packets_to_database,
    large_packets_to_units,
    flapping,
    slow_database,
    one_session_left,
    stranger,
    twelve_units,
    lost_address,
    other_network,
    move,
    links_ignored,
)
LAYOUTS = (
    *[Layout(3)] * 3,
    Layout(3, sidecar_mode="tcp"),
    *[Layout(4)] * 3,
    Layout(4, sidecar_mode="http"),
    *[Layout(3, peers=True)] * 4,
)
SEEDS = dict(enumerate(LAYOUTS, 1))
