"""etcd: one member, or three as the store of a cluster with standby managers."""

import contextlib
import json

from testbed.calls import BROKEN, page
from testbed.commands import run
from testbed.ports import free_port
from testbed.processes import Child, Group
from testbed.waiting import wait_for

MEMBERS = ("etcd-1", "etcd-2", "etcd-3")
ETCDCTL = ("env", "ETCDCTL_API=3", "etcdctl")
SUPERUSER = "root:demo"  # the user and password of `deny_access`


def etcd_command(url: str, data: object, *flags: str) -> list[str]:
    """The command of a member that serves its clients at this URL."""
    return ["etcd", f"--data-dir={data}", f"--listen-client-urls={url}", f"--advertise-client-urls={url}", *flags]


class Etcd:
    """The members are processes of `group`. Each keeps its data and its ports over restarts."""

    members = MEMBERS
    description = "three etcd members"

    def __init__(self, group: Group) -> None:
        self.group = group
        self.client_ports = {member: free_port() for member in MEMBERS}
        self.peer_ports = {member: free_port() for member in MEMBERS}

    def address(self, member: str) -> str:
        return f"{self.group.host(member)}:{self.client_ports[member]}"

    def client(self, member: str) -> str:
        """Where a member serves."""
        return f"http://{self.address(member)}"

    def peer(self, member: str) -> str:
        """Where the other members reach it."""
        return f"http://{self.group.host(member)}:{self.peer_ports[member]}"

    def peers(self) -> str:
        """All members, as `--initial-cluster` takes them."""
        return ",".join(f"{member}={self.peer(member)}" for member in MEMBERS)

    def settings(self) -> list[str]:
        """What a manager needs to use this store."""
        return [f"store.url=etcd:{','.join(map(self.client, MEMBERS))}"]

    def start(self, member: str) -> None:
        """Starts a member, and does not wait for it."""
        flags = (
            f"--name={member}",
            f"--listen-peer-urls={self.peer(member)}",
            f"--initial-advertise-peer-urls={self.peer(member)}",
            f"--initial-cluster={self.peers()}",
            "--initial-cluster-state=new",
            "--pre-vote",  # as docs/deploy/database.md says; etcd 3.4 has it off
        )
        Child(self.group, member, etcd_command(self.client(member), self.group.folder / member, *flags))

    def start_all(self) -> None:
        for member in MEMBERS:
            self.start(member)
        self.wait_until_healthy()

    def is_healthy(self, member: str) -> bool:
        """Whether a member answers a linearizable read, so that it has a leader."""
        try:
            return json.loads(page(self.address(member), "/health"))["health"] == "true"
        except (*BROKEN, ValueError):
            return False

    def wait_until_healthy(self) -> None:
        wait_for("every etcd member to be healthy", lambda: all(map(self.is_healthy, MEMBERS)))

    def leader(self) -> str | None:
        """The member that leads."""
        for member in filter(self.group.runs, MEMBERS):
            with contextlib.suppress(*BROKEN):
                if "etcd_server_is_leader 1" in page(self.address(member), "/metrics"):
                    return member
        return None

    def etcdctl(self, *args: object) -> str:
        """What etcdctl prints, asked of a member that answers."""
        member = next(filter(self.is_healthy, MEMBERS), MEMBERS[0])
        return run(*ETCDCTL, "--endpoints", self.client(member), *args)

    def deny_access(self) -> None:
        """Answers every manager with an error, until `allow_access`."""
        self.etcdctl("user", "add", SUPERUSER)
        self.etcdctl("user", "grant-role", "root", "root")
        self.etcdctl("auth", "enable")

    def allow_access(self) -> None:
        self.etcdctl("--user", SUPERUSER, "auth", "disable")
