"""The row of `make demo NAME=outage` in which the name of the objects' database leads to a read-only server."""

import math
import sys
import time

from chaos.outage.cluster import HERE
from chaos.outage.trial import Trial
from testbed.stores.patroni import API_PORT, PORT
from testbed.stores.postgres import DATABASE
from testbed.stores.postgres_pair import PRIMARY, REPLICA, ROLE
from testbed.waiting import PATIENCE, wait_for

NAME = "database.test"
# For how long the name leads to the demoted server after that has started again.
STALE_S = 3
# A commit is tried again every 0.5 s, and a caller pauses as long.
RESUME_S = 5


def demoted_primary(trial: Trial) -> None:
    """After a switchover, the name of the objects' database leads to the demoted primary for 3 s more."""
    cluster, store, names = trial.cluster, trial.cluster.store, trial.cluster.folder / "hosts"

    def point_at(server: str) -> None:
        # One write of the same length, so that the name is always there.
        with names.open("r+") as file:
            file.write(f"{cluster.host(server):15} {NAME}\n")

    names.touch()
    point_at(PRIMARY)
    own_names = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', names)
    cluster.host_program = (*own_names, sys.executable, HERE / "counters.py")
    trial.start_hosts(f"--store=postgres://{ROLE}@{NAME}:{PORT}/{DATABASE}")
    store.switch_over()
    wait_for("the demoted server to answer", lambda: store.passes(PRIMARY, API_PORT, "/replica"), pause=0.2, patience=2 * PATIENCE)
    trial.wait(STALE_S)
    point_at(REPLICA)
    moved = time.monotonic()
    trial.wait(PATIENCE, lambda: trial.callers.answered(trial.shards, moved))
    resumed = trial.callers.answered(trial.shards, moved) or math.inf
    trial.expect_within("every caller commits again after", resumed - moved, RESUME_S)
    trial.expect_none("shards lost or loaded again", trial.journal.all("lost", "assigned", since=trial.began))
    trial.began = moved + RESUME_S
    trial.await_grants()
    trial.expect_no_failed_call(trial.shards)
    trial.callers.stop()
    stored = int(store.sql(REPLICA, "SELECT sum(state::text::int) FROM leasehold_objects.objects"))
    answered = sum(not it.error for it in trial.callers.calls)
    unknown = sum(1 for it in trial.callers.calls if it.error and not it.error.startswith("503"))
    trial.say(f"{stored} stored, {answered} answered, {unknown} unknown")
    trial.expect("each answered call is stored, and no refused one", answered <= stored <= answered + unknown)
