"""Copies of one application behind a gateway, and a process with its clients.

That process notes these events in the journal. `host` names the client, and `value` is unique for each call.

- `sent`, then `acknowledged` or `failed`: a call that adds `value` under the client's key.
- `closed`: a connection ended. `why` has the close code, and `value` the latest call that it may have interrupted.

It answers these commands:

- `clients`: the key of each client, by its name.
- `stored`: all values in the database.
- `stop`: ends the clients after their current calls.
- `read`: all values that new clients get through the gateway.
"""

import json
import time

from system.apps.applications import Application
from testbed.calls import call
from testbed.clusters.local import LONG, LocalCluster
from testbed.ports import free_address
from testbed.scripted import App
from testbed.stores.postgres import PostgresServer
from testbed.waiting import wait_for

COPIES, SHARDS = 3, 6
PAUSE = 0.1
# A write waits before it checks the fence, so one that a hand-over does not wait for is refused.
SLOW_WRITES = """ALTER TABLE {fence} RENAME TO fence;
    CREATE VIEW {fence} AS SELECT * FROM fence WHERE (SELECT true FROM pg_sleep(0.2))"""


class Deployment:
    def __init__(self, world: LocalCluster, postgres: PostgresServer) -> None:
        self.world, self.postgres = world, postgres
        self.copies: dict[str, App] = {}  # by address

    def start(self, application: Application, lease: float = LONG) -> None:
        """Returns when every shard has clients at work."""
        self.application = application
        self.world.cluster(SHARDS, lease=lease)
        settings = ("route.keyless=any", "listen.api=127.0.0.1:0")
        self.gateway = self.world.gateway(*settings, key=application.route_key)
        for _ in range(COPIES):
            self.start_copy(free_address())
        self.wait_until_balanced()
        keys = self.create_keys() if application.create else [self.world.key_of(it) for it in range(SHARDS)]
        self.postgres.sql(SLOW_WRITES.format(fence=application.fence))
        plan = {"gateway": self.gateway, "database": self.postgres.url, "journal": str(self.world.journal.path)}
        self.clients = App(self.world, "clients", [*application.clients, json.dumps(plan | {"keys": keys})])
        self.keys: dict[str, str | None] = self.clients.ask("clients")
        self.wait_until_served()

    def start_copy(self, address: str) -> None:
        command = [*self.application.server, self.world.manager_grpc, address, self.postgres.url]
        self.copies[address] = App(self.world, "copy", command)

    def create_keys(self) -> list[str]:
        """Two for each shard, side by side."""
        keys: list[list[str]] = [[] for _ in range(SHARDS)]

        def create() -> bool:
            status, _, key = call(self.gateway, f"POST {self.application.create}")
            assert status < 300, key
            keys[self.world.get(f"/v1/where/{key}")["shard"]].append(key)
            return min(map(len, keys)) >= 2

        wait_for("new keys on each shard", create)
        return [key for of_shard in keys for key in of_shard[:2]]

    def wait_until_balanced(self) -> None:
        def balanced() -> bool:
            assert not any(it.has_ended() for it in self.copies.values()), "a copy has ended"
            return [it["owned"] for it in self.world.get("/v1/status")["executors"]] == [SHARDS // COPIES] * COPIES

        wait_for("equal shares", balanced, PAUSE)

    def wait_until_served(self) -> None:
        """Waits until each client has made a new call with success."""
        since = time.monotonic()

        def waiting() -> set[str]:
            assert not self.clients.has_ended(), "the clients have ended"
            sent = self.values("sent", since=since)
            return self.keys.keys() - {it.host for it in self.clients.events("acknowledged") if it.value in sent}

        try:
            wait_for("a successful call of each client", lambda: not waiting(), PAUSE)
        except AssertionError as error:
            error.add_note(f"not served: {sorted(waiting())}")
            raise

    def wait_until_stored(self) -> set[str]:
        """Waits until all that is acknowledged now is in the database, and returns that."""
        acknowledged = self.values("acknowledged")
        wait_for("the acknowledged calls to be stored", lambda: acknowledged <= set(self.clients.ask("stored")), PAUSE)
        return acknowledged

    def values(self, event: str, **fields: object) -> set[str]:
        return {it.value for it in self.clients.events(event, **fields)}

    def clients_of(self, address: str) -> set[str]:
        owners = {client: self.world.get(f"/v1/where/{key}")["owner"] for client, key in self.keys.items() if key}
        return {client for client, owner in owners.items() if owner["address"] == address}

    def only_in_memory(self, clients: set[str], stored: set[str]) -> set[str]:
        """What these clients may lose now that their owner has failed, although it was acknowledged."""
        if self.application.stores_before_acknowledging:
            return set()
        return {it.value for it in self.clients.events("sent") if it.host in clients} - stored
