"""The row of `make demo NAME=outage` in which an application stalls."""

import signal
import time

from chaos.outage.cluster import WITNESS_LEASE_S
from chaos.outage.trial import POLL_S, Trial
from testbed.waiting import wait_for

STALLS_S = (4, 6, 8)
# The holder's answer, and the next tick of the host's journal.
RESUME_S = 2


def stalled_application(trial: Trial) -> None:
    """The database is away, and an application stalls for 4, 6 and 8 s while its holder runs."""
    host, cluster = trial.start_hosts()[0], trial.cluster
    stalled = trial.ownership.served(host)
    with trial.store_blocked("DROP"):
        wait_for("the hosts to ride through", cluster.rides_through, pause=POLL_S)
        for seconds in STALLS_S:
            cluster.signal(host, signal.SIGSTOP)
            time.sleep(seconds)
            cluster.signal(host, signal.SIGCONT)
            woke = time.monotonic()
            took = trial.wait(WITNESS_LEASE_S, lambda woke=woke: trial.journal.all("admits", host=host, since=woke))
            trial.expect_within(f"after a stall of {seconds} s, it admits calls after", took, RESUME_S)
            trial.wait(WITNESS_LEASE_S / 2)
        trial.expect("hosts ride through", cluster.rides_through())
    trial.await_grants()
    # A leader that had heard of a stall would move its shards now.
    trial.wait(WITNESS_LEASE_S)
    trial.expect_no_failed_call(trial.shards - stalled)
    # When uvicorn wakes, it closes connections that seem idle for 5 s. A call that waits on one has an unknown outcome.
    errors = trial.callers.errors(stalled, trial.began)
    trial.expect_none("calls that the stalled host refused", [it for it in errors if "OUTCOME_UNKNOWN" not in it])
    trial.expect_none("shards lost or loaded again", trial.journal.all("lost", "assigned", since=trial.began))
