#!/usr/bin/env python3
"""Kill, freeze and restart three copies of examples/carts.rs while callers write to every shard.

The callers know one address and follow 421. Exit code 0: they saw no error during planned changes or the manager's
death, every shard was served again within its bound, no acknowledged write is missing, and PostgreSQL shows one writer
per epoch, in order. The logs are kept if something failed.
"""

import collections
import http.client
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from demo import HOLDER_LEASE, LEASE, RENEW_AFTER
from demo_cluster import PATIENCE, Cluster, Failed, free_port, say, wait_for
from demo_story import BUSY, SECOND, arguments, perform

POSTGRES = Path("/usr/lib/postgresql/15/bin")
PAUSE = 0.05  # between two calls of one caller, in seconds
TIMEOUT = 10.0  # of one call
FROZEN_TIMEOUT = 0.5  # of one call while a process is frozen: a caller learns of that only by timing out

Event = collections.namedtuple("Event", "name unserved bound outcomes errors_allowed")


def request(address, method, path, timeout=TIMEOUT):
    """One HTTP call: status, headers and body."""
    connection = http.client.HTTPConnection(address, timeout=timeout)
    try:
        connection.request(method, path)
        response = connection.getresponse()
        return response.status, response.headers, response.read()
    finally:
        connection.close()


class Services(Cluster):
    """PostgreSQL, a manager, and copies of the example."""

    interpreter = ()  # what runs the example, if it is a script

    def __init__(self, options, folder):
        super().__init__(options, folder)
        self.program = Path(options.service or self.bin / "examples/carts").resolve()
        self.database = None

    def launch(self, name, command, **options):
        """Starts a program that is not one of Leasehold's."""
        with open(self.folder / f"{name}.log", "ab") as log:
            self.processes[name] = subprocess.Popen(
                command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True, **options
            )

    def postgres(self):
        """Starts a temporary PostgreSQL. It refuses to run as root."""
        data, port = self.folder / "postgres", str(free_port())
        data.mkdir()
        user = "postgres" if os.geteuid() == 0 else None
        if user:
            self.folder.chmod(0o755)
            shutil.chown(data, user)
        self.launch("initdb", [POSTGRES / "initdb", "--auth=trust", "--no-sync", "-U", "demo", "-D", data], user=user)
        if self.processes["initdb"].wait(PATIENCE):
            raise Failed("initdb failed; see initdb.log")
        self.launch("postgres", [POSTGRES / "postgres", "-D", data, "-h", "127.0.0.1", "-p", port, "-k", ""], user=user)
        self.database = f"postgres://demo@127.0.0.1:{port}/postgres"
        wait_for("PostgreSQL", lambda: subprocess.call([POSTGRES / "pg_isready", "-q", "-d", self.database]) == 0)

    def rows(self, sql):
        """The rows of a query, as text."""
        text = subprocess.check_output([POSTGRES / "psql", "-XAt", "-c", sql, self.database], text=True, timeout=PATIENCE)
        return [line.split("|") for line in text.splitlines()]

    def executor(self, name):
        """Starts a copy of the example, always at the same address."""
        address = self.executors.setdefault(name, f"127.0.0.1:{free_port()}")
        command = [*self.interpreter, self.program, self.manager_grpc, address, self.database]
        env = {"TMPDIR": str(self.folder), "LEASEHOLD_EXECUTOR": str(self.bin / "shard-executor")}
        self.launch(name, command, env=os.environ | env)

    def end(self):
        try:
            if "postgres" in self.processes:
                self.signal("postgres", signal.SIGQUIT)  # also ends its children
                self.processes["postgres"].wait(PATIENCE)
        finally:
            super().end()


class Caller(threading.Thread):
    """Adds numbered items to one cart. It follows 421, waits after 503, and starts over at the known address after an error."""

    def __init__(self, known, cart):
        super().__init__(daemon=True)
        self.known, self.address, self.cart, self.timeout = known, known, cart, TIMEOUT
        self.stored, self.others = [], []  # when each item was acknowledged; (when, outcome) of all other answers
        self.stopped = threading.Event()

    def run(self):
        while not self.stopped.wait(PAUSE):
            try:
                outcome, headers, _ = request(self.address, "PUT", f"/carts/{self.cart}/{len(self.stored)}", self.timeout)
            except (OSError, http.client.HTTPException) as error:
                outcome = type(error).__name__
            if outcome == 200:
                self.stored.append(time.monotonic())
                continue
            self.others.append((time.monotonic(), outcome))
            if outcome == 421:
                self.address = headers["Leasehold-Owner"].split()[1]
            elif outcome != 503:
                self.address = self.known

    def unserved(self, since):
        """The longest time between two acknowledged writes."""
        return max(after - before for before, after in itertools.pairwise(self.stored[:]) if after > since)


class Demo:
    """One fault after the other, then the checks."""

    def __init__(self, cluster, options):
        self.cluster, self.short = cluster, options.short
        self.callers, self.events = [], []

    def start_managers(self):
        """Returns the name of the one that leads."""
        self.cluster.manager()
        return "manager"

    def start(self):
        say(f"starting PostgreSQL, the managers and three services in {self.cluster.folder}")
        self.cluster.postgres()
        leader = self.start_managers()
        for number in range(1, 4):
            self.cluster.executor(f"carts-{number}")
        carts, names = {}, (f"cart-{number}" for number in itertools.count())
        while len(carts) < self.cluster.shards:
            found = json.loads(request(self.cluster.http[leader], "GET", f"/v1/where/{next(names)}")[2])
            carts[found["shard"]] = found["key"]
        self.callers = [Caller(self.cluster.executors["carts-1"], cart) for _, cart in sorted(carts.items())]
        for caller in self.callers:
            caller.start()

    def run(self, services):
        self.settle(services)
        self.during("kill -9", self.crash, errors_allowed=True)
        self.during("kill -9, restart", self.quick_restart, errors_allowed=True)
        self.during("SIGSTOP 6 s", self.freeze, errors_allowed=True)
        self.during("rolling restart", self.rolling_restart, errors_allowed=False)
        self.during("manager killed", self.without_manager, errors_allowed=False)
        for caller in self.callers:
            caller.stopped.set()
            caller.join(PATIENCE)
        self.report()
        self.check_database()

    def settle(self, services):
        """Waits until the shards are spread evenly and each has been written to since."""
        wait_for(f"{services} services to share the shards", lambda: self.cluster.settled(services), pause=0.2)
        enough = [len(caller.stored) + 2 for caller in self.callers]
        wait_for("a write to every shard", lambda: all(len(it.stored) >= n for it, n in zip(self.callers, enough)))

    def during(self, name, fault, errors_allowed):
        """Runs a fault, which returns how long it may keep a shard from being served."""
        say(name)
        began = time.monotonic()
        bound = fault() + SECOND + BUSY
        self.settle(3)
        outcomes = collections.Counter(what for caller in self.callers for at, what in caller.others if at > began)
        self.events.append(Event(name, [caller.unserved(began) for caller in self.callers], bound, outcomes, errors_allowed))

    def crash(self):
        self.cluster.signal("carts-2", signal.SIGKILL)
        self.settle(2)
        self.cluster.executor("carts-2")
        return LEASE

    def quick_restart(self):
        """The identity file saves the wait for the lease."""
        self.cluster.signal("carts-2", signal.SIGKILL)
        self.cluster.executor("carts-2")
        self.settle(3)
        return 0

    def freeze(self):
        self.set_timeout(FROZEN_TIMEOUT)
        self.settle(3)
        self.cluster.signal("carts-3", signal.SIGSTOP)
        time.sleep(2 * LEASE)
        self.set_timeout(TIMEOUT)
        self.cluster.signal("carts-3", signal.SIGCONT)
        return LEASE + FROZEN_TIMEOUT

    def set_timeout(self, timeout):
        for caller in self.callers:
            caller.timeout = timeout

    def rolling_restart(self):
        for name in list(self.cluster.executors)[: 1 if self.short else None]:
            if code := self.cluster.signal(name, signal.SIGTERM):
                raise Failed(f"{name} ended with {code} after SIGTERM")
            self.cluster.executor(name)
            self.settle(3)
        return 0

    def without_manager(self):
        """A supervisor restarts it. Leases outlast an outage of up to two thirds of their length."""
        self.cluster.signal("manager", signal.SIGKILL)
        killed = time.monotonic()
        time.sleep(LEASE / 6)
        self.cluster.manager()
        outage = time.monotonic() - killed
        time.sleep(max(0, LEASE - outage))  # every lease of the old manager is over after this
        return max(0, outage - (HOLDER_LEASE - RENEW_AFTER))

    def report(self):
        def errors(event):
            return {what: count for what, count in event.outcomes.items() if what not in (421, 503)}

        def row(label, cell):
            print(f"{label:20}" + "".join(f"{cell(event):>18}" for event in self.events))

        print()
        row("seconds not served", lambda event: event.name)
        for shard in range(self.cluster.shards):
            row(f"shard {shard}", lambda event: f"{event.unserved[shard]:.2f}")
        row("bound", lambda event: f"{event.bound:.2f}")
        row("redirected (421)", lambda event: event.outcomes[421])
        row("told to wait (503)", lambda event: event.outcomes[503])
        row("errors", lambda event: sum(errors(event).values()))
        print()
        for event in self.events:
            if max(event.unserved) > event.bound:
                raise Failed(f"{event.name}: a shard was not served for longer than its bound")
            if errors(event) and not event.errors_allowed:
                raise Failed(f"{event.name}: callers saw {errors(event)}")

    def check_database(self):
        writers, latest, items = {}, collections.Counter(), collections.defaultdict(set)
        for shard, epoch, writer, cart, item in self.cluster.rows("SELECT shard, epoch, writer, cart, item FROM cart_item ORDER BY id"):
            if int(epoch) < latest[shard]:
                raise Failed(f"shard {shard} was written at epoch {epoch} after epoch {latest[shard]}")
            if writers.setdefault((shard, epoch), writer) != writer:
                raise Failed(f"shard {shard} has two writers at epoch {epoch}")
            latest[shard] = int(epoch)
            items[cart].add(item)
        for caller in self.callers:
            acknowledged = set(map(str, range(len(caller.stored))))
            in_memory = set(json.loads(request(caller.address, "GET", f"/carts/{caller.cart}")[2]))
            if not acknowledged == items[caller.cart] == in_memory:
                raise Failed(f"{caller.cart}: the caller, the database and the owner's memory disagree")
        say(f"{sum(map(len, items.values()))} writes, none lost; {len(writers)} epochs, in order, with one writer each")


if __name__ == "__main__":
    parser = arguments(__doc__)
    parser.add_argument("--shards", type=int, default=12, help="how many shards, each with one caller")
    parser.add_argument("--service", help="another build of the example")
    parser.add_argument("--short", action="store_true", help="restart one service instead of all three")
    sys.exit(perform(Demo, Services, parser.parse_args()))
