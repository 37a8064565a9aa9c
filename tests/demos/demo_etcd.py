"""Three etcd members, as the store of a cluster with standby managers."""

import json
import urllib.request

from demo_cluster import free_port, wait_for
from demo_network import run

MEMBERS = ("etcd-1", "etcd-2", "etcd-3")
ROOT = "root:demo"  # the user and password of `deny_access`


class Etcd:
    """The members are processes of `cluster`. Each keeps its data and its ports over restarts."""

    members = MEMBERS
    description = "three etcd members"

    def __init__(self, cluster):
        self.cluster = cluster
        self.client_ports = {member: free_port() for member in MEMBERS}
        self.peer_ports = {member: free_port() for member in MEMBERS}

    def client(self, member):
        """Where a member serves."""
        return f"http://{self.cluster.host(member)}:{self.client_ports[member]}"

    def peer(self, member):
        """Where the other members reach it."""
        return f"http://{self.cluster.host(member)}:{self.peer_ports[member]}"

    def peers(self):
        """All members, as `--initial-cluster` takes them."""
        return ",".join(f"{member}={self.peer(member)}" for member in MEMBERS)

    def settings(self):
        """What a manager needs to use this store."""
        return [f"store.url=etcd:{','.join(map(self.client, MEMBERS))}"]

    def start(self, member):
        """Starts a member, and does not wait for it."""
        client, peer = self.client(member), self.peer(member)
        self.cluster.start_program(
            member, "etcd", "--name", member, "--data-dir", self.cluster.folder / member,
            "--listen-client-urls", client, "--advertise-client-urls", client,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            "--initial-cluster", self.peers(), "--initial-cluster-state", "new",
            "--pre-vote",  # as docs/stores.md says; etcd 3.4 has it off
        )  # fmt: skip

    def start_all(self):
        for member in MEMBERS:
            self.start(member)
        self.wait_until_healthy()

    def is_healthy(self, member):
        """Whether a member answers a linearizable read, so that it has a leader."""
        try:
            with urllib.request.urlopen(f"{self.client(member)}/health", timeout=2) as answer:
                return json.load(answer)["health"] == "true"
        except (OSError, ValueError):
            return False

    def wait_until_healthy(self):
        wait_for("every etcd member to be healthy", lambda: all(map(self.is_healthy, MEMBERS)))

    def leader(self):
        """The member that leads."""
        for member in filter(self.cluster.runs, MEMBERS):
            try:
                text = urllib.request.urlopen(f"{self.client(member)}/metrics", timeout=2).read().decode()
            except OSError:
                continue
            if "etcd_server_is_leader 1" in text:
                return member
        return None

    def etcdctl(self, *args):
        """What etcdctl prints, asked of a member that answers."""
        member = next(filter(self.is_healthy, MEMBERS), MEMBERS[0])
        return run("env", "ETCDCTL_API=3", "etcdctl", "--endpoints", self.client(member), *args)

    def deny_access(self):
        """Answers every manager with an error, until `allow_access`."""
        self.etcdctl("user", "add", ROOT)
        self.etcdctl("user", "grant-role", "root", "root")
        self.etcdctl("auth", "enable")

    def allow_access(self):
        self.etcdctl("--user", ROOT, "auth", "disable")

    def end(self):
        for member in MEMBERS:
            if member in self.cluster.processes:
                self.cluster.processes[member].kill()
