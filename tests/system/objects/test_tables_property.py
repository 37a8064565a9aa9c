"""X1 to X3 as a property: rows commit with their turn, whatever happens to processes and answers.

Callers make seeded random turns while faults strike in a seeded order, and a judge takes snapshots all the time. A seed
fixes the requests and the faults, but not their timing. TABLE_SEEDS names the seeds of the long runs.
"""

import contextlib
import os
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from system.objects.cluster import App, Cluster
from system.objects.tables import ALL_TABLES, boot_with_tables, create_tables
from system.objects.tables_callers import Callers
from system.objects.tables_judge import Breach, Rule, Verdict, judge
from testbed.clusters.local import LONG, T
from testbed.stores.postgres import postgres_url
from testbed.stores.postgres_relay import Mode
from testbed.stores.sql import Postgres
from testbed.waiting import wait_for

SEEDS = [int(it) for it in os.environ.get("TABLE_SEEDS", "1").split()]
LONG_ROUNDS = 3
VERDICTS_BETWEEN_FAULTS = 25
SNAPSHOT_PAUSE_S = 0.01
CONSTRAINTS = {"one_email", "known_team", "adult", "one_slot", "not_zero", "paying_team", "one_voucher"}
# Two turns of one object have inserted in one transaction. A receipt ends with its row's number within the turn.
SHARED_COMMITS = "SELECT 1 FROM ledger WHERE receipt LIKE '%-0' GROUP BY transaction, life HAVING count(*) > 1"

Fault = Callable[[Cluster], None]


def cut(mode: Mode, marker: str) -> Fault:
    return lambda cluster: cluster.relay.plan(mode, marker).wait()


def move(cluster: Cluster) -> None:
    cluster.move()


def replace(cluster: Cluster, kill: Callable[[App], None]) -> None:
    """The callers know only the processes that have joined."""
    kill(cluster.owner)
    cluster.admin("undrain", cluster.spare.name)
    cluster.finish_move()
    cluster.add_spare(tables=ALL_TABLES)


def kill_application(cluster: Cluster) -> None:
    replace(cluster, App.kill)


def kill_application_and_holder(cluster: Cluster) -> None:
    replace(cluster, cluster.kill_with_children)


def kill_between_rows_and_states(cluster: Cluster) -> None:
    fault = cluster.relay.plan("delay answer", "receipt-")
    fault.wait()

    def kill(owner: App) -> None:
        cluster.kill_with_children(owner)
        fault.resume.set()

    replace(cluster, kill)


# These do not wait for a lease to end.
QUICK_FAULTS = [
    cut("lose query's answer", "COMMIT"),
    cut("withhold query", "COMMIT"),
    cut("lose answer", "receipt-"),
    move,
    kill_application,
]
ALL_FAULTS = [*QUICK_FAULTS, kill_application_and_holder, kill_between_rows_and_states]


@contextlib.contextmanager
def judged(cluster: Cluster, verdicts: list[Verdict]) -> Iterator[list[Breach]]:
    """Judges one snapshot after another, and a last one after the block. The list grows meanwhile."""
    breaches: list[Breach] = []
    stopped = threading.Event()
    [(name,)] = cluster.sql("SELECT current_database()")

    def keep_judging() -> None:
        with contextlib.closing(Postgres(postgres_url(cluster.relay.database_port, name))) as database:
            # The pause grows with the tables, so that the judge leaves most of the time to the callers.
            pause = 0.0
            while not stopped.wait(pause):
                began = time.thread_time()
                breaches.extend(judge(database, verdicts))
                pause = SNAPSHOT_PAUSE_S + 4 * (time.thread_time() - began)
            breaches.extend(judge(database, verdicts))

    with ThreadPoolExecutor(1) as thread:
        judging = thread.submit(keep_judging)
        try:
            yield breaches
        finally:
            stopped.set()
        judging.result()


def play(cluster: Cluster, seed: int, faults: list[Fault], lease: float) -> None:
    boot_with_tables(cluster, lease=lease)
    cluster.add_spare(tables=ALL_TABLES)

    def joined() -> list[App]:
        return [it for it in (cluster.owner, cluster.spare) if it.events("joined")]

    callers = Callers(seed, joined, ways=("call", "call", "call", "block"))

    def has_met_everything() -> bool:
        callers.check()
        return CONSTRAINTS <= {it.constraint for it in callers.verdicts[:]} and bool(cluster.sql(SHARED_COMMITS))

    with judged(cluster, callers.verdicts) as breaches, callers:
        for fault in random.Random(seed).sample(faults, len(faults)):
            callers.await_verdicts(VERDICTS_BETWEEN_FAULTS)
            fault(cluster)
        callers.await_verdicts(VERDICTS_BETWEEN_FAULTS)
        wait_for("a refusal by each constraint, and a shared commit", has_met_everything, 0.1)

    assert breaches[:3] == []
    refused = sum(it.constraint is not None for it in callers.verdicts)
    print(f"seed {seed}: {len(faults)} faults, {len(callers.verdicts)} turns, of which {refused} were refused")


@pytest.mark.only("python", "postgres")
def test_x1_rows_commit_with_their_turns_through_lost_answers_a_kill_and_a_move(fresh: Cluster) -> None:
    play(fresh, 0, QUICK_FAULTS, LONG)


@pytest.mark.slow
@pytest.mark.only("postgres")
@pytest.mark.parametrize("seed", SEEDS)
def test_x1_rows_commit_with_their_turns_through_many_faults(fresh: Cluster, seed: int) -> None:
    play(fresh, seed, LONG_ROUNDS * ALL_FAULTS, T)


@pytest.mark.only("python", "postgres")
def test_the_judge_finds_rows_that_are_written_in_a_transaction_of_their_own(fresh: Cluster) -> None:
    create_tables(fresh)
    app = fresh.boot(own_transaction=fresh.store)
    callers = Callers(0, lambda: [app], ways=("call",))

    with judged(fresh, callers.verdicts) as breaches, callers:
        expected = {Rule.ONE_ROW, Rule.LIST, Rule.INSERTS}
        wait_for("a breach in each table", lambda: callers.check() or expected <= {it.rule for it in breaches[:]})

    # Without a crash the tables end right. So only the snapshots in between have shown the fault.
    assert judge(fresh.database, callers.verdicts) == []
