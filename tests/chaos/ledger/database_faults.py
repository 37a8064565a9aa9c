"""Faults of the database, and copies of it. Each works beside a fault of the units, but not beside another of these."""

import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from chaos.ledger.callers import ACCOUNTS, LedgerCallers
from chaos.ledger.cluster import STAGING, STAGING_DATABASE
from chaos.ledger.database import SETTINGS, admin_url
from chaos.ledger.trial import LedgerTrial
from chaos.ledger.unit_faults import stall
from testbed.clusters.units import Unit
from testbed.commands import run
from testbed.stores.postgres import DATABASE, PROGRAMS, PostgresServer

# How much the replica lacks. Each account gets a post in this time.
LAG_S = 5
# Longer than `stall_timeout`, and over before a leader grants again.
STALL_S = 20
# Keys that only `waiting_commits` changes.
QUIET = tuple(f"quiet-{number}" for number in range(16))


@contextmanager
def restarted(trial: LedgerTrial) -> Iterator[None]:
    trial.database.shut_down()
    yield
    trial.database.primary.start()


@contextmanager
def crashed(trial: LedgerTrial) -> Iterator[None]:
    trial.database.primary.crash()
    yield
    trial.database.primary.start()


@contextmanager
def away(trial: LedgerTrial) -> Iterator[None]:
    """For the units. A laptop still reaches it."""
    network, server = trial.site.network, trial.database.primary.name
    network.separate(server, [it for it in network.hosts if it.startswith("unit")])
    yield
    network.heal(server, any)


@contextmanager
def changed_password(trial: LedgerTrial) -> Iterator[None]:
    trial.database.demand(password := uuid.uuid4().hex)
    yield
    trial.database.hand_out(password)


def fail_over(
    trial: LedgerTrial, meanwhile: Callable[[], object] = lambda: None, lagging: Callable[[], object] = lambda: None
) -> None:
    """The primary vanishes, and a replica that lacks its last commits is promoted.

    `lagging` runs before the primary vanishes, and `meanwhile` after it.
    """
    database, former = trial.database, trial.database.primary
    database.start_lagging_replica()
    lagging()
    trial.pause(LAG_S)
    trial.site.network.cut(former.name)
    meanwhile()
    database.promote()
    trial.say(f"{database.primary.name} is promoted")
    database.write_off_former_primary()
    former.crash()
    trial.site.network.rules(former.name, "-F")


def fail_over_during_stall(trial: LedgerTrial) -> None:
    fail_over(trial, lambda: list(trial.threads.map(lambda it: stall(trial, it, STALL_S), trial.site.slots)))


def await_grants(trial: LedgerTrial) -> None:
    trial.until("a leader to grant on the promoted server", trial.database.is_reconciled)
    trial.say("every executor has a grant on the promoted server")


@contextmanager
def two_primaries(trial: LedgerTrial) -> Iterator[None]:
    """The replica is promoted, and nobody stops the primary. The block begins when no executor may use that any more."""
    trial.database.start_lagging_replica()
    trial.pause(LAG_S)
    trial.database.promote()
    await_grants(trial)
    trial.database.write_off_former_primary()
    yield
    trial.database.other.crash()


@contextmanager
def former_primary(trial: LedgerTrial) -> Iterator[None]:
    """After a failover, the former primary runs in place of the promoted one."""
    fail_over(trial)
    await_grants(trial)
    with crashed(trial):
        trial.database.other.start()
        yield
        trial.database.other.crash()


@contextmanager
def waiting_commits(trial: LedgerTrial) -> Iterator[None]:
    """Each quiet key gets one post on either server, for equal versions. A third waits for the later server's return."""
    callers = trial.callers

    def post_to_each() -> None:
        for number, key in enumerate(QUIET):
            callers.begin(callers.send, callers.draft(key), ("calls", "blocks")[number % 2])

    trial.insist(map(callers.draft, QUIET))
    fail_over(trial)
    await_grants(trial)
    trial.insist(map(callers.draft, QUIET))
    with crashed(trial):
        trial.database.other.start()
        trial.pause(2 * LAG_S)  # An owner that uses it has dropped its cache by then.
        post_to_each()
        yield
        trial.database.other.crash()
        post_to_each()
        trial.pause(1)


class Staging(NamedTuple):
    server: PostgresServer
    database: str
    unit: Unit
    callers: LedgerCallers


@contextmanager
def staging(trial: LedgerTrial, server: PostgresServer, database: str) -> Iterator[Staging]:
    """On production's network, somebody deletes an object of a fresh copy, starts a unit on that, and posts to it."""
    site, url = trial.site, admin_url(server, database)
    delete = ("objects", "delete", "account", ACCOUNTS[-1], "--store", url, "--name", site.name)
    deletion = site.attempt("shard-manager", *delete)
    trial.say(f"`objects delete` on the copy exits with {deletion.returncode}: {deletion.stderr.strip()}")
    unit = site.launch(STAGING, "--", *site.release.command("python"), LEASEHOLD_STORE=url)
    callers = LedgerCallers(unit.public)
    callers.begin(callers.keep_posting)
    yield Staging(server, database, unit, callers)
    site.kill(STAGING)
    callers.stop()


@contextmanager
def restored_dump(trial: LedgerTrial) -> Iterator[Staging]:
    """As another database of production's own server."""
    server, dump = trial.database.primary, trial.site.folder / "dump"
    name = server.create_database()
    run(*server.client("pg_dump"), "--format=custom", "--file", dump)
    run(PROGRAMS / "pg_restore", "--dbname", admin_url(server, name), dump)
    with staging(trial, server, name) as copy:
        yield copy
    server.sql(f"DROP DATABASE {name} WITH (FORCE)")


@contextmanager
def physical_copy(trial: LedgerTrial) -> Iterator[Staging]:
    """It has production's system identifier and timeline."""
    server = PostgresServer(trial.site, *SETTINGS, name=STAGING_DATABASE)
    server.copy_from(trial.database.primary)
    server.start()
    with staging(trial, server, DATABASE) as copy:
        yield copy
    server.crash()
