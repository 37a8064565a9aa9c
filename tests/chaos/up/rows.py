"""The rows of `make demo NAME=up`. The first line of each docstring is the row's title."""

import signal
import time

from chaos.up.cluster import MACHINES, POSTGRES, variant
from chaos.up.trial import RECOVERY_S, Trial
from testbed.calls import call, passes
from testbed.checks import expect
from testbed.clusters.units import Unit
from testbed.paths import example
from testbed.waiting import PATIENCE, wait_for

# What `up` sets: leadership.leader_lease_ttl, and lease.duration.
LEADERSHIP_TTL_S, LEASE_S = 4, 9
FAILOVER_S = LEADERSHIP_TTL_S + LEASE_S + 5
APPLICATION_S = 3
# Longer than a lease, and than several restarts.
BAD_RELEASE_S = 20
OUTAGE_S = 120
EXTENDED = (variant("extended"), "--key", "path:/owned/{key}")


def leader_first(trial: Trial, units: list[Unit]) -> Unit:
    """Takes the leader out of the list, or else the first."""
    leader = trial.shop.leader()
    return units.pop(units.index(leader) if leader in units else 0)


def replace(trial: Trial) -> None:
    """All units are replaced in turn at new addresses, the leader first."""
    old = trial.start()
    for machine in MACHINES[3:]:
        trial.add(machine)
        trial.stop(leader_first(trial, old))


def scale(trial: Trial) -> None:
    """From 3 units to 5, and then to 1, one at a time. Each time the leader goes."""
    units = [*trial.start(), *map(trial.add, MACHINES[3:5])]
    while len(units) > 1:
        trial.stop(leader_first(trial, units))


def kill_application(trial: Trial, unit: Unit) -> None:
    application, since = unit.application(), time.monotonic()
    application.kill()
    trial.expect_recovery(unit, since, APPLICATION_S)
    wait_for("another application", lambda: unit.application().pid != application.pid)
    unit.await_ready()
    trial.measured("the unit is ready again after", time.monotonic() - since)


def application_killed(trial: Trial) -> None:
    """The application in the leader's unit is killed."""
    trial.start()
    kill_application(trial, trial.shop.leader())


def leader_killed(trial: Trial) -> None:
    """All processes of the leader's unit are killed, as in a container."""
    trial.start()
    leader = trial.shop.leader()
    trial.expect_recovery(leader, trial.shop.kill(leader.name), FAILOVER_S)


def leader_vanishes(trial: Trial) -> None:
    """The leader's machine goes without closing a connection."""
    trial.start()
    leader, since = trial.shop.leader(), time.monotonic()
    trial.shop.network.unplug([leader.name])
    trial.shop.kill(leader.name)
    trial.expect_recovery(leader, since, FAILOVER_S)


def leader_frozen(trial: Trial) -> None:
    """All processes of the leader's unit are frozen. They wake when its keys have moved."""
    trial.start()
    leader, since = trial.shop.leader(), time.monotonic()
    trial.shop.signal_machine(leader.name, signal.SIGSTOP)
    trial.expect_recovery(leader, since, FAILOVER_S)
    trial.shop.signal_machine(leader.name, signal.SIGCONT)
    woke = time.monotonic()
    trial.shop.await_balance(3)
    trial.shop.await_rotation(leader)
    trial.measured("awake, it has its share again after", time.monotonic() - woke)


def bad_release(trial: Trial, release: str) -> Unit:
    trial.start()
    before, bad = trial.shop.assignments(), trial.shop.start(MACHINES[3], variant(release))
    bad.await_output("the bad release has joined")
    turned_ready = trial.wait(BAD_RELEASE_S, lambda: bad.must_run() or bad.is_ready())
    trial.expect(f"it stays unready for {BAD_RELEASE_S} s", not turned_ready)
    trial.say(f"its health path says: {bad.health()}")
    trial.expect_none("calls that reached it", [it for it in trial.callers.calls if it.unit == bad.name])
    trial.stop(bad)
    trial.expect_no_move(before)
    return bad


def release_crashes(trial: Trial) -> None:
    """A fourth unit has a release that joins and crashes."""
    bad = bad_release(trial, "crashes")
    trial.expect("it was restarted", bad.output().count("the bad release has joined") > 1)


def release_never_listens(trial: Trial) -> None:
    """A fourth unit has a release that joins and never listens."""
    bad_release(trial, "never-listens")


def second_service(trial: Trial) -> None:
    """The chat starts on the same database, under its own name and under the shop's."""
    trial.start()
    shop, command = trial.shop, tuple(example("node", "chat"))
    # HAProxy is the shop's, so this chat has another public port.
    before, chat = shop.assignments(), shop.start(MACHINES[3], command, "--port", "8081", name="chat")
    chat.port = 8081
    posted = call(chat.await_ready().public, "POST /rooms/lobby/lines?user=ann", "hello")
    rooms = "SELECT key FROM leasehold_objects.objects WHERE namespace = 'chat' AND kind = 'room'"
    is_stored = trial.wait(PATIENCE, lambda: shop.database.sql(rooms) == "lobby")
    trial.expect("under its own name it serves and stores", posted.status == 200 and is_stored)

    began, stranger = time.monotonic(), shop.start(MACHINES[4], command)
    trial.wait(PATIENCE, lambda: stranger.has_ended() or stranger.is_ready())
    trial.expect("under the shop's it exits with 78", stranger.has_ended() and stranger.exit_code() == 78)
    trial.measured("that took", time.monotonic() - began)
    message = stranger.output()[stranger.output().rfind("error:") :]
    trial.say(message.strip())
    words = ("shop", "chat", "--name", "--allow-service-change")
    trial.expect("its message names both services, and what to do", all(it in message for it in words))
    trial.expect_none("calls that reached it", [it for it in trial.callers.calls if it.unit == stranger.name])
    trial.expect_no_move(before)


def database_away(trial: Trial) -> None:
    """With --peers, the database is away for 120 s. A listed unit without an application restarts meanwhile.

    Two of the shop's units are listed too. The third is not, so it has no manager.
    """
    shop, callers, machine = trial.shop, trial.callers, MACHINES[3]
    peers = ("--peers", ",".join(map(shop.host, (*MACHINES[:2], machine))))
    witness = shop.start(machine, (), *peers, "--port", "8081")  # out of HAProxy's sight
    units = trial.start(*EXTENDED, *peers)
    shelves = trial.keys("shelf")
    for shelf in shelves:
        expect(callers.call(shelf, f"POST /stock/{shelf}", {"count": 7}).succeeded, f"{shelf} was not filled")
        callers.listen(shelf)
    callers.repeat(callers.look, shelves)
    trial.await_traffic()
    before, began, answers = shop.assignments(), time.monotonic(), dict(callers.answers)
    trial.protected, trial.failures = lambda it: it.key in shelves, "failed reads of cached objects"

    def stays_ready(until: float) -> bool:
        return not trial.wait(began + until - time.monotonic(), lambda: not all(it.is_ready() for it in units))

    shop.network.cut(POSTGRES)
    ready = stays_ready(OUTAGE_S / 4)
    trial.stop(witness)
    restarted, witness = time.monotonic(), shop.start(machine, (), *peers, "--port", "8081")
    wait_for("the witness", lambda: witness.must_run() or passes(witness.address("manager_http"), "/livez"))
    trial.measured("without the database, it is back after", time.monotonic() - restarted)
    trial.expect(f"all units stay ready for {OUTAGE_S} s", stays_ready(OUTAGE_S) and ready)
    witness.must_run()
    quiet = [it for it in shelves if callers.answers[it] - answers[it] < OUTAGE_S / 2]
    shop.network.heal(POSTGRES, any)
    healed = time.monotonic()
    trial.await_traffic()
    trial.measured("writes are served again after", callers.served_again(trial.items, healed) - healed)
    trial.wait(RECOVERY_S, lambda: shop.settled(len(units)))

    trial.expect_none(f"sockets that closed or fell silent, of {len(shelves)}", callers.broken_sockets + quiet)
    reads = (it for it in callers.calls if it.key in shelves and it.request.startswith("GET") and it.succeeded)
    trial.expect_none("wrong reads", [it for it in reads if it.text != "7"])
    trial.expect_none("shards lost", [it for unit in units for it in unit.output().splitlines() if "shop has lost" in it])
    trial.expect_no_move(before)


def all_stopped(trial: Trial) -> None:
    """All units are stopped at once, and then started. Each has notes that take 5 s to flush."""
    shop = trial.shop
    shop.database.sql("CREATE TABLE notes (key text)")
    units, notes = trial.start(*EXTENDED), trial.keys("note")
    for key in notes:
        trial.callers.call(key, f"POST /owned/{key}/notes")
    expect(shop.database.sql("SELECT count(*) FROM notes") == "0", "notes were flushed before the stop")
    stopped = time.monotonic()
    trial.stop(*units)
    stored = shop.database.sql("SELECT key FROM notes").split()
    trial.expect(f"each of {len(notes)} notes was flushed once", sorted(stored) == sorted(notes))
    trial.expect("each application ended by itself", not any("and is killed" in it.output() for it in units))

    started = time.monotonic()
    shop.await_rotation(*[shop.start(it.name, *EXTENDED) for it in units])
    back = time.monotonic()
    trial.measured("all are in rotation again after", back - started)
    trial.protected = lambda it: it.ended < stopped or it.began > back
    trial.failures = "failed calls before the stop or after the start"


def short(trial: Trial) -> None:
    """The leader's unit is replaced at a new address."""
    trial.start()
    trial.add(MACHINES[3])
    trial.stop(trial.shop.leader())


ALL = (
    replace,
    scale,
    application_killed,
    leader_killed,
    leader_vanishes,
    leader_frozen,
    release_crashes,
    release_never_listens,
    second_service,
    database_away,
    all_stopped,
)
