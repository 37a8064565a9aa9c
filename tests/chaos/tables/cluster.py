"""PostgreSQL and three units of app.py on loopback. Only their addresses differ from the defaults of `up`."""

import itertools
from pathlib import Path

from xxhash import xxh3_64_intdigest

from testbed.checks import say
from testbed.clusters.units import SHARDS, LocalUnits, Unit, Variables
from testbed.paths import PYTHON
from testbed.stores.postgres import PostgresServer
from testbed.stores.sql import Postgres

APPLICATION = Path(__file__).resolve().with_name("app.py")
UNITS = 3
WITH_MEMBERS, WITHOUT_MEMBERS = "with-members", "without-members"

TABLES = """
CREATE TABLE members (person text PRIMARY KEY, email text NOT NULL UNIQUE, visits bigint NOT NULL);
CREATE TABLE worklog (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, issue text NOT NULL);
"""
# The rows of `members` that are missing, old, or without an object.
WRONG_ROWS = """
SELECT count(*) FROM (SELECT key, state FROM objects WHERE kind = 'person') people FULL JOIN members ON person = key
WHERE (key || '@example.org', (state->>'visits')::bigint) IS DISTINCT FROM (email, visits)
"""
STORE_PEOPLE = """
INSERT INTO objects (namespace, kind, key, shard, version, state)
SELECT $1, 'person', key, shard, 1, '{"visits": 0}' FROM unnest($2::text[], $3::int[]) AS given (key, shard)
"""


class Service(LocalUnits):
    def __init__(self, folder: str, binaries: str | Path) -> None:
        super().__init__(folder, "", shards=SHARDS)
        self.bin = Path(binaries).resolve()
        self.numbers = itertools.count(1)
        # The units to which a load balancer would send requests. The list is replaced, and never changed.
        self.in_rotation: list[Unit] = []

    def defaults(self, name: str) -> Variables:
        return super().defaults(name) | {"LEASEHOLD__CLUSTER__SHARD_COUNT": None, "LEASEHOLD__REBALANCE__SETTLE": None}

    def open(self, release: str) -> None:
        server = PostgresServer(self)
        server.start()
        self.store = server.url
        self.database = Postgres(self.store)
        self.shutdowns.callback(self.database.close)
        self.database.script(TABLES)

        self.in_rotation = [self.start(release) for _ in range(UNITS)]
        self.await_start(*self.in_rotation)

    def start(self, release: str) -> Unit:
        name = f"unit-{next(self.numbers)}"
        say(f"{name}$ shard-manager up -- python app.py {release}")
        return self.up(name, "--", PYTHON, "-B", APPLICATION, release)

    def roll_out(self, release: str) -> None:
        """Replaces the units one by one. Each old one stops once a new one is ready."""
        for old in self.in_rotation:
            new = self.start(release).await_ready()
            self.in_rotation = [new, *(it for it in self.in_rotation if it is not old)]
            self.stop(old.name)

    def store_people(self, count: int) -> None:
        """By SQL, which is quicker than so many calls."""
        keys = [f"k{number}" for number in range(count)]
        shards = [xxh3_64_intdigest(key.encode()) % self.shards for key in keys]
        self.database.sql(STORE_PEOPLE, self.name, keys, shards)

    def value(self, query: str, *values: object) -> int:
        [(value,)] = self.database.sql(query, *values)
        return value

    def wrong_rows(self) -> int:
        return self.value(WRONG_ROWS)

    def visits(self, kind: str) -> int:
        return self.value("SELECT sum((state->>'visits')::int) FROM objects WHERE kind = $1", kind)

    def status_lines(self, words: str) -> list[str]:
        """The problems and notes of `status` that have these words."""
        status = self.report("status") or {}
        lines = [*(f"{it['what']}: {it['advice']}" for it in status.get("problems", ())), *status.get("notes", ())]
        return [it for it in lines if words in it]

    def epochs(self) -> set[tuple[int, int]]:
        return {(it["shard"], it["epoch"]) for it in self.assignments()}
