"""Clusters whose managers stand by for each other, on the store that they are given."""

import os

from testbed.checks import Failed
from testbed.clusters.agents import AgentCluster
from testbed.commands import run
from testbed.network import CONTROL, Network, enter
from testbed.ports import free_address
from testbed.stores.etcd import Etcd
from testbed.stores.postgres_pair import PostgresPair
from testbed.waiting import wait_for

MANAGERS = ("manager-1", "manager-2", "manager-3")
GATEWAYS = ("gateway-1", "gateway-2")
STORES = {"etcd": Etcd, "postgres": PostgresPair}
PORTS = {"manager": 7470, "executor": 7480, "gateway": 7490}  # for gRPC in a network namespace; HTTP has the next
# Seconds for a restart. A shard of an executor that did not give it back would wait for its lease, 8 s at least.
RESTARTED = 5.0


class HaCluster(AgentCluster):
    """All processes use loopback."""

    # A lease of 12 s: two thirds of it outlast a failover.
    profile = "lease.profile=lan"
    ttl = 3.0  # leadership.leader_lease_ttl, in seconds

    def __init__(self, options, folder, store=Etcd):
        super().__init__(options, folder)
        self.store = store(self)
        self.addresses = {manager: self.manager_address(manager) for manager in MANAGERS}
        self.manager_grpc = ",".join(self.addresses.values())
        self.reaped = 0

    def manager_address(self, name):
        return free_address()

    def manager(self, name):
        """Starts a manager, always at the same address."""
        self.serve(
            name, "shard-manager", "serve", f"listen.grpc={self.addresses[name]}", self.profile,
            *self.store.settings(), f"cluster.shard_count={self.shards}", f"leadership.leader_lease_ttl={self.ttl:g}s",
            "store.request_timeout=1s", "leadership.standby_grpc=redirect", *self.manager_settings,
        )  # fmt: skip

    def leader(self, besides=None):
        """The manager that leads, if one says so. `besides` is not asked."""
        asked = (name for name in MANAGERS if name != besides and self.runs(name))
        return next((name for name in asked if self.passes(name, "/leaderz")), None)

    def await_standby(self, name, leader):
        """Waits until a manager is a ready standby. Fails if it has ended, or if `leader` no longer leads."""

        def stands_by():
            self.processes[name].must_run()
            return self.passes(name, "/readyz") and not self.passes(name, "/leaderz")

        wait_for(f"{name} to be a standby", stands_by, pause=0.2)
        if (found := self.leader()) != leader:
            raise Failed(f"{leader} led when {name} came back, and now {found or 'no manager'} does")

    def elections(self):
        """How many elections the managers have won in their present lives. All must answer."""
        return sum(self.counter(name, "leadership_changes", "change")["gained"] for name in MANAGERS)

    def note_reaped(self):
        """How many executors have been reaped so far, asked before a manager is ended."""
        counts = (self.metric(name, "reaped_leases", "") for name in filter(self.runs, MANAGERS))
        return sum(sum(each.values()) for each in counts)


class NetworkCluster(HaCluster):
    """Each server has a network namespace. The script and its callers share another."""

    def __init__(self, options, folder, store, executors):
        if os.geteuid():
            raise Failed("network namespaces need root")
        self.missed = []  # why a fault was none, in words
        self.network = Network.of((*store.members, *MANAGERS, *executors, *GATEWAYS, CONTROL))(self.missed)
        enter(self.network.namespace(CONTROL))
        super().__init__(options, folder, store)
        self.resources.callback(self.network.end)
        run(self.bin / "shard-manager", "token", self.folder / "token")

    def host(self, name):
        return self.network.address(name)

    def on_host(self, name):
        return self.network.on_host(name)

    def manager_address(self, name):
        return f"{self.host(name)}:{PORTS['manager']}"

    def serve(self, name, binary, command, *settings):
        host, port = self.host(name), PORTS[name.partition("-")[0]]
        ports = f"listen.grpc={host}:{port}", f"listen.http={host}:{port + 1}"
        # A listener beyond loopback needs its token. The transition admits the script and its hosts without one.
        keys = ["cluster.join_token_file", *(["route.token_file"] if command == "route" else [])]
        tokens = [f"{key}={self.folder / 'token'}" for key in keys]
        return super().serve(name, binary, command, *settings, *ports, *tokens, "security.transition=true")
