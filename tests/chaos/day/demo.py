"""A day in the life of a service that needs 2 s to load a shard: five copies of the example `likes` on PostgreSQL.

They go through a rolling restart, scaling to eight and back, a join while the database refuses acquisitions, a crash loop, a
hot spot and a restart of the manager. Exit code 0: during planned changes callers saw no error and no slow call, no
acknowledged write is missing, and whenever a shard was not served for a second, the status said so and history has that
time. The logs are kept if something failed.

Callers of the Rust service know its processes and follow 421. Those of the Python and Node.js services know only a gateway.
"""

import argparse
import collections
import gc
import itertools
import json
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

from chaos.day.callers import Call, Caller, Operator
from testbed.calls import succeeds
from testbed.checks import Failed, say
from testbed.clusters.agents import LEASE
from testbed.clusters.services import ServiceCluster
from testbed.paths import example
from testbed.priority import high_priority
from testbed.script import arguments, perform
from testbed.waiting import PATIENCE, wait_for
from testbed.workloads.story import BUSY

PROCESSES = 5
LOAD_TIME = 2.0
SLOWEST_CALL = 0.25
OUTAGE = 1.0
# A caller's wait also has its pause between attempts, and the call itself.
HISTORY_TOLERANCE = 0.3
LOOK_PAUSE = 0.25
HOT_CALLERS, HOT_PAUSE = 4, 0.01
WHOLE_S = 600.0
REFUSE_ACQUISITIONS = """CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''no acquisitions''; END';
    CREATE TRIGGER refuse BEFORE UPDATE OF epoch ON like_shard FOR EACH ROW EXECUTE FUNCTION refuse()"""
# The services that use a holder.
BEHIND_A_GATEWAY = ("python", "node")


class Likes(ServiceCluster):
    """PostgreSQL, a manager that places by load, and copies of the example."""

    manager_settings = (*ServiceCluster.manager_settings, "rebalance.by=load")

    def program(self) -> list[str | Path]:
        return example(self.service, "likes", self.bin)

    def is_settled(self, name: str) -> bool:
        self.processes[name].must_run()
        return succeeds(self.executors[name], "GET /settled")

    def owners(self) -> list[str]:
        """The address of each shard's owner."""
        return [row.get("address") for row in self.report("shards")]

    def recorded_outage(self, call: Call) -> float:
        """For how many seconds history says that the shard was not served while this call waited."""
        entries = self.report("history", "--shard", call.shard) or []
        during = [entry for entry in entries if call.began - OUTAGE <= entry["at_ms"] / 1000 <= call.ended + OUTAGE]
        return sum(move.get("not_served_ms") or 0 for entry in during for move in entry["transfers"]) / 1000


class Day:
    """One event after the other, each judged by the callers."""

    def __init__(self, cluster: Likes, options: argparse.Namespace) -> None:
        self.cluster, self.short = cluster, options.short
        self.through_gateway = options.service in BEHIND_A_GATEWAY
        self.operator = Operator(cluster)
        self.callers: list[Caller] = []
        self.crowd: list[Caller] = []
        self.addresses: list[str] = []
        self.rows = [("event", "seconds", "calls", "errors", "slowest call", "moves", "shards out for 1 s")]

    def start(self) -> None:
        say(f"starting PostgreSQL, a manager and {PROCESSES} services in {self.cluster.folder}")
        # While the kernel writes out a fresh build, each commit of the manager waits for half a second.
        os.sync()
        self.cluster.postgres.start()
        self.cluster.manager()
        self.join(*self.names(1, PROCESSES))
        posts: dict[int, str] = {}
        for number in itertools.takewhile(lambda _: len(posts) < self.cluster.shards, range(100 * self.cluster.shards)):
            posts[json.loads(self.cluster.page("manager", f"/v1/where/post-{number}"))["shard"]] = f"post-{number}"
        known = self.addresses
        if self.through_gateway:
            known = [self.cluster.forwarding_gateway("gateway", "route.key=path:/likes/{key}")]
        # Shard 0 is called 44 times a second, shard 1 24 times, and so on down to 4 times.
        self.callers = [Caller(known, at, post, 1 / (4 + 40 / (at + 1))) for at, post in sorted(posts.items())]
        for caller in self.callers:
            caller.follows_redirects = not self.through_gateway
        for thread in (self.operator, *self.callers):
            thread.start()
        self.wait_until_served()

    def run(self, _: int) -> None:
        try:
            self.event("rolling restart", self.rolling_restart, unnoticed=True)
            if not self.short:
                self.event("scale to eight", lambda: self.join(*self.names(6, 8)), unnoticed=True)
                self.event("scale back", lambda: self.stop(*self.names(6, 8)), unnoticed=True)
            self.event("join, loads refused", self.join_while_acquisitions_are_refused, unnoticed=False)
            self.event("crash loop", self.crash_loop, unnoticed=False)
            if not self.short:
                self.event("hot spot", self.hot_spot, unnoticed=True)
                self.event("manager restart", self.restart_manager, unnoticed=False)
        finally:
            self.report()
        for thread in (self.operator, *self.callers):
            thread.stopped.set()
        for caller in self.callers:
            caller.join(PATIENCE)
        self.check_writes()

    @staticmethod
    def names(first: int, last: int) -> list[str]:
        return [f"likes-{number}" for number in range(first, last + 1)]

    def join(self, *names: str) -> None:
        for name in names:
            self.cluster.executor(name)
        self.wait_until_settled(*names)

    def wait_until_settled(self, *names: str) -> None:
        for name in names:
            wait_for(f"{name} to settle", lambda name=name: self.cluster.is_settled(name), pause=0.1)
            self.addresses.append(self.cluster.executors[name])

    def stop(self, *names: str) -> None:
        for name in names:
            self.addresses.remove(self.cluster.executors[name])
            self.cluster.processes[name].signal(signal.SIGTERM)
        for name in names:
            if code := self.cluster.processes[name].exit_code():
                raise Failed(f"{name} ended with {code} after SIGTERM")

    def wait_until_served(self) -> None:
        now = time.time()
        wait_for("every shard to answer", lambda: all(it.calls and it.calls[-1].began > now for it in self.callers))
        wait_for("the status to say that all shards are served", lambda: self.operator.served_at > now)

    def calls_since(self, began: float) -> list[Call]:
        return [call for caller in self.callers + self.crowd for call in caller.calls[:] if call.ended > began]

    def event(self, name: str, happen: Callable[[], None], *, unnoticed: bool) -> None:
        say(name)
        began, epochs = time.time(), self.epochs()
        happen()
        self.wait_until_served()
        calls = self.calls_since(began)
        errors = collections.Counter(error for call in calls for error in call.errors)
        slowest, outages = max(calls, key=lambda call: call.took), [call for call in calls if call.took >= OUTAGE]
        counts = (len(calls), errors.total(), f"{slowest.took * 1000:.0f} ms", self.epochs() - epochs)
        self.rows.append((name, f"{time.time() - began:.0f}", *map(str, counts), str(len({it.shard for it in outages}))))
        if unnoticed and errors:
            raise Failed(f"{name}: callers saw {dict(errors)}")
        # The short run shares its machine. A call that waited for a shard to load is still too slow.
        if unnoticed and slowest.took > SLOWEST_CALL + (BUSY if self.short else 0):
            raise Failed(f"{name}: a call to shard {slowest.shard} took {slowest.took:.2f} s")
        for call in outages:
            self.must_be_reported(call)

    def epochs(self) -> int:
        return int(self.cluster.postgres.rows("SELECT sum(epoch) FROM like_shard")[0][0])

    def must_be_reported(self, call: Call) -> None:
        slack = BUSY if self.short else 0
        outage = f"that shard {call.shard} was not served for {call.took:.2f} s"
        if call.took >= OUTAGE + slack and not any(call.began <= at <= call.ended for at in self.operator.warned_at):
            raise Failed(f"the status did not say {outage}")
        enough = call.took - HISTORY_TOLERANCE - slack
        wait_for(f"history to say {outage}", lambda: self.cluster.recorded_outage(call) >= enough, pause=0.5)

    def rolling_restart(self) -> None:
        for name in self.names(1, 1 if self.short else PROCESSES):
            self.stop(name)
            self.join(name)

    def join_while_acquisitions_are_refused(self) -> None:
        began, name = time.time(), "likes-6"
        self.cluster.postgres.rows(REFUSE_ACQUISITIONS)
        self.cluster.executor(name)
        wait_for("a refused acquisition", lambda: "no acquisitions" in self.cluster.postgres.process.log.read_text())
        time.sleep(3)
        self.cluster.postgres.rows("DROP TRIGGER refuse ON like_shard")
        self.wait_until_settled(name)
        address = self.cluster.executors[name]
        wait_for(f"{name} to serve a tenth of the calls", lambda: self.share_of(address) >= 0.1, pause=LOOK_PAUSE)
        self.wait_until_served()
        out = {call.shard for call in self.calls_since(began) if call.took >= OUTAGE + BUSY}
        if len(out) > PROCESSES + 1:
            raise Failed(f"more than one shard for each process went out of service: {sorted(out)}")

    def owners(self) -> list[str]:
        """Where each shard is. Callers of a gateway do not see that."""
        return self.cluster.owners() if self.through_gateway else [it.calls[-1].address for it in self.callers]

    def share_of(self, address: str) -> float:
        rates = [1 / caller.pause for caller in self.callers]
        return sum(rate for rate, owner in zip(rates, self.owners(), strict=True) if owner == address) / sum(rates)

    def crash_loop(self) -> None:
        """It dies while it serves, and then again and again before a shard is loaded."""
        name = "likes-6"
        self.addresses.remove(self.cluster.executors[name])
        for _ in range(2 if self.short else 6):
            self.cluster.signal(name, signal.SIGKILL)
            self.cluster.executor(name)
            time.sleep(LOAD_TIME * 0.75)
        self.cluster.signal(name, signal.SIGKILL)

    def hot_spot(self) -> None:
        hot = self.callers[-1]
        hot.reads_only, began = True, time.time()
        wait_for("the last write to the hot shard", lambda: hot.calls[-1].began > began + hot.pause)
        # One caller alone is too slow to make a shard hot if its calls cross a gateway.
        self.crowd = [Caller(hot.addresses, hot.shard, hot.post, HOT_PAUSE) for _ in range(HOT_CALLERS)]
        for caller in self.crowd:
            caller.reads_only, caller.acknowledged = True, hot.acknowledged
            caller.follows_redirects = hot.follows_redirects
            caller.start()

        def is_alone() -> bool:
            owners = self.owners()
            return bool(owners[hot.shard]) and owners.count(owners[hot.shard]) == 1

        wait_for("the hot shard to have a process to itself", is_alone, pause=LOOK_PAUSE)
        for caller in self.crowd:
            caller.stopped.set()
            caller.join(PATIENCE)
        hot.reads_only = False

    def restart_manager(self) -> None:
        self.cluster.signal("manager", signal.SIGKILL)
        self.cluster.manager()
        time.sleep(LEASE)  # Every lease of the old manager is over after this.

    def report(self) -> None:
        print()
        for name, *cells in self.rows:
            print(f"{name:22}" + "".join(f"{it:>{len(head) + 3}}" for it, head in zip(cells, self.rows[0][1:], strict=True)))
        print()

    def check_writes(self) -> None:
        writers: dict[tuple[str, str], str] = {}
        latest: collections.Counter[str] = collections.Counter()
        stored = collections.defaultdict(set)
        log = "SELECT shard, epoch, writer, post, fan FROM like_log ORDER BY shard, position"
        for shard, epoch, writer, post, fan in self.cluster.postgres.rows(log):
            if int(epoch) < latest[shard] or writers.setdefault((shard, epoch), writer) != writer:
                raise Failed(f"shard {shard}: {writer} wrote at epoch {epoch} after another owner had begun")
            latest[shard] = int(epoch)
            stored[post].add(int(fan))
        for caller in self.callers + self.crowd:
            if missing := set(range(caller.acknowledged)) - stored[caller.post]:
                raise Failed(f"shard {caller.shard}: the database lacks the acknowledged writes {sorted(missing)}")
            if caller.stale_reads:
                raise Failed(f"shard {caller.shard}: {caller.stale_reads} reads lacked an acknowledged write")
        say(f"{sum(it.acknowledged for it in self.callers)} writes, none lost and none missing from a read")


if __name__ == "__main__":
    parser = arguments(__doc__)
    parser.add_argument("--short", action="store_true", help="one restart, the refused acquisitions and a short crash loop")
    parser.add_argument("--service", choices=["rust", *BEHIND_A_GATEWAY], default="rust", help="its language")
    parser.set_defaults(shards=100)
    options = parser.parse_args()
    os.environ["LIKES_LOAD_MS"] = f"{LOAD_TIME * 1000:.0f}"
    # Every call is kept, so a collection would stop all callers for tens of milliseconds, and count as their wait.
    gc.disable()
    with high_priority():
        sys.exit(perform(Day, Likes, options, WHOLE_S))
