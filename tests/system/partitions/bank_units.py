"""Units of service.py, and its callers."""

import contextlib
import itertools
import json
import re
import time
from pathlib import Path

from xxhash import xxh3_64_intdigest

from testbed.clusters.units import SHARDS, LocalUnits
from testbed.paths import PYTHON
from testbed.repeating import repeating
from testbed.stores.postgres import postgres_url
from testbed.stores.sql import Postgres
from testbed.waiting import wait_for
from testbed.workloads.bank_callers import Callers
from testbed.workloads.bank_judge import Notes, Restart

SERVICE = ("--", PYTHON, Path(__file__).resolve().with_name("service.py"))
PARTITIONS = 8


class Shop(LocalUnits):
    def __init__(self, folder, server):
        self.server, self.database = server, server.create_database()
        super().__init__(folder, postgres_url(server.port, self.database), shards=SHARDS)
        self.jobs, self.numbers = {}, itertools.count()

    def start(self, *names):
        self.await_start(*[self.up(name, *SERVICE) for name in names])

    def new_key(self, partitions=range(PARTITIONS)):
        keys = (f"key-{next(self.numbers)}" for _ in range(10_000))
        return next(key for key in keys if xxh3_64_intdigest(key.encode()) % PARTITIONS in partitions)

    def new_job(self, key, to):
        """Returns the request that begins it."""
        self.jobs |= {key: ["task"], to: ["message", "alarm"]}
        return f"POST /jobs/{key}/{to}"

    def check_jobs(self):
        """Each task and each message took effect once, and nothing is left of them."""
        for rows in ("messages", "objects WHERE alarm_at IS NOT NULL", "inbox"):
            query = f"SELECT count(*) FROM leasehold_partitions.{rows}"
            wait_for(f"no more {rows}", lambda query=query: self.sql(query) == "0", 0.5)
        rows = self.sql("SELECT key, state FROM leasehold_objects.objects WHERE kind = 'job'").splitlines()
        assert self.jobs and {key: json.loads(state) for key, state in (it.split("|") for it in rows)} == self.jobs

    @contextlib.contextmanager
    def bank(self, *, with_faults=False):
        """Transfers and jobs go on during the block, and are judged after it."""
        addresses = {it.name: it.public for it in self.running()}
        with contextlib.closing(Callers(self.running()[0].public, addresses, Notes())) as callers:
            began = time.monotonic()
            with repeating(lambda: callers.insist(self.new_job(self.new_key(), self.new_key()))[0].value):
                callers.make(50)
                yield callers
                callers.make(50)
            # Any unit passes a stream on to any other, so each fault may end it.
            callers.notes.restarts += [Restart(name, began, time.monotonic()) for name in addresses if with_faults]
            callers.judge(self.store)
        self.check_jobs()

    @contextlib.contextmanager
    def paused(self, *workers):
        """The coordinator of Citus blocks their writes."""
        with contextlib.closing(Postgres(self.store)) as session:
            session.sql("BEGIN")
            for worker in workers:
                session.sql("SELECT citus_pause_node_within_txn(nodeid) FROM pg_dist_node WHERE nodeport = $1", worker.port)
            yield

    @contextlib.contextmanager
    def locked(self, partition):
        """Its node serves no statement of that partition, also without Citus."""
        workers = getattr(self.server, "workers", [])
        node = next((it for it in workers if partition in self.server.partitions_on(it, self.database)), self.server)
        suffix = self.sql(f"SELECT leasehold_partitions.suffix('shards', {partition})")
        with contextlib.closing(Postgres(postgres_url(node.port, self.database))) as session:
            session.sql("BEGIN")
            session.sql("SET citus.enable_manual_changes_to_shards = on")
            session.sql(f"LOCK leasehold_partitions.shards_{suffix}")
            yield

    def partitions_away(self):
        """As `status` names them."""
        return set(map(int, re.findall(r"partition (\d+) cannot", self.run("status", "--json").stdout)))

    def kill_and_restart(self, name):
        self.kill_with_children(unit := self.units[name])
        self.await_start(self.up(name, *SERVICE, **unit.variables))
