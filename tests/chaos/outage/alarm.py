"""The row of `make demo NAME=outage` in which an alarm ends its process."""

import itertools
import re
import shlex
import sys
import time

from xxhash import xxh3_64_intdigest

from chaos.outage.cluster import HERE
from chaos.outage.trial import RECOVERY_S, Trial
from testbed.checks import Failed
from testbed.rows import Finding

RESTART_S = 1
MOST_CRASHES = 6
# Innocent alarms in the poison's shard, and in other shards of its first owner.
NEIGHBOURS = 4
DUE_IN_S = 5
QUIET_S = 15


def arm(trial: Trial, keys: list[str]) -> None:
    """Sets all alarms to the same time."""
    at = time.monotonic() + DUE_IN_S
    with trial.callers.connect() as connection:
        for key in keys:
            connection.request("POST", f"/arm?at={at}", headers={"Leasehold-Key": key})
            response = connection.getresponse()
            if (body := response.read()) or response.status != 200:
                raise Failed(f"setting the alarm of {key} got {response.status} {body!r}")


def choose_keys(trial: Trial, host: str) -> list[str]:
    """The poison, then its neighbours."""
    shard, *others = sorted(trial.ownership.served(host))[: NEIGHBOURS + 1]
    keys = map("bell-{}".format, itertools.count())
    own = (key for key in keys if xxh3_64_intdigest(key.encode()) % trial.cluster.shards == shard)
    return [*itertools.islice(own, NEIGHBOURS + 1), *(trial.callers.keys[it] for it in others)]


def poison_alarm(trial: Trial) -> None:
    """One alarm sets itself again and ends its process, beside eight others. A supervisor restarts it after 1 s."""
    cluster, journal = trial.cluster, trial.journal
    cluster.host_program = (sys.executable, HERE / "alarm_host.py")
    hosts, due = trial.start_hosts(), {}
    poison, *innocents = choose_keys(trial, hosts[0])
    (cluster.folder / f"poison-{poison}").touch()
    arm(trial, [poison, *innocents])

    def supervise() -> None:
        for host in hosts:
            if not cluster.runs(host) and due.setdefault(host, time.monotonic() + RESTART_S) <= time.monotonic():
                del due[host]
                cluster.start_host(host)

    def silent() -> list[str]:
        return sorted(set(innocents) - {it.value for it in journal.all("rang")})

    def contained() -> bool:
        supervise()
        if len(journal.all("crashing")) > MOST_CRASHES:
            return True
        return not silent() and trial.all_served() and f'"{poison}"' in cluster.run("status").stdout

    trial.wait(RECOVERY_S, contained)
    trial.began = time.monotonic()
    trial.wait(QUIET_S, supervise)
    ended = sum(cluster.lives[host] - cluster.runs(host) for host in hosts)
    trial.note(Finding("processes that ended", str(ended), f"at most {MOST_CRASHES}", 0 < ended <= MOST_CRASHES))
    trial.expect_none("innocent alarms that did not ring", silent())
    trial.expect("status fails", trial.expect_status("alarm stopped", poison) != 0)

    leader = cluster.await_leader()
    cluster.stop(leader)
    cluster.manager(leader)
    trial.wait(RECOVERY_S, lambda: poison in cluster.run("status").stdout)
    command = re.search(rf"`shard-manager (objects retry bell {poison})`", cluster.run("status").stdout)
    trial.expect("the next leader's status has a command to retry it", bool(command))
    if command:
        (cluster.folder / f"poison-{poison}").unlink()
        cluster.admin(*shlex.split(command[1]), "--timeout=30s")
        trial.expect_within("once mended and retried, it rings after", trial.wait(30, lambda: journal.all("rang", value=poison)), 10)
    trial.expect_none("failed calls since it was stopped", trial.callers.errors(trial.shards, trial.began))
