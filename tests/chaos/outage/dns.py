"""The row of `make demo NAME=outage` in which DNS is slow or silent. Its name server runs in the cluster's own network."""

import argparse
import socket
import struct
import threading

from chaos.outage.cluster import GATEWAY, WITNESS_LEASE_S, OutageCluster
from chaos.outage.trial import Trial
from testbed.clusters.standbys import MANAGERS, PORTS
from testbed.network import CONTROL

DOMAIN = "demo.test"
SLOW_S = 1.2
HEADER_BYTES = 12
TYPE_A, ANSWERED, NO_SUCH_NAME = 1, 0x8580, 0x8583


class NameServer:
    """Answers after `delay` seconds, or never if that is `None`."""

    def __init__(self, ip: str, addresses: dict[str, str]) -> None:
        self.addresses, self.queries = addresses, 0
        self.delay: float | None = 0.0
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((ip, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            query, client = self.socket.recvfrom(512)
            self.queries += 1
            if (delay := self.delay) is not None:
                threading.Timer(delay, self.socket.sendto, (self.answer(query), client)).start()

    def answer(self, query: bytes) -> bytes:
        labels, at = [], HEADER_BYTES
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        ip, record = self.addresses.get(".".join(labels)), b""
        if ip and struct.unpack_from("!H", query, at + 1) == (TYPE_A,):
            # It points to the name in the question, and may not be cached.
            record = struct.pack("!HHHIH", 0xC000 | HEADER_BYTES, TYPE_A, 1, 0, 4) + socket.inet_aton(ip)
        header = query[:2] + struct.pack("!HHHHH", ANSWERED if ip else NO_SUCH_NAME, 1, bool(record), 0, 0)
        return header + query[HEADER_BYTES : at + 5] + record


class NamedCluster(OutageCluster):
    """Managers and hosts are known by their names. Each process has the demo's name server as its only one."""

    def __init__(self, options: argparse.Namespace, folder: str, store: type | None = None) -> None:
        super().__init__(options, folder, store)
        self.dns = NameServer(self.host(CONTROL), {f"{name}.{DOMAIN}": self.host(name) for name in self.network.hosts})
        (self.folder / "resolv.conf").write_text(f"nameserver {self.host(CONTROL)}\n")

    def on_host(self, name: str | None) -> list[str]:
        # The mount is private to the process.
        script = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
        return [*super().on_host(name), "unshare", "--mount", "sh", "-c", script, str(self.folder / "resolv.conf")]

    def manager_address(self, name: str) -> str:
        return f"{name}.{DOMAIN}:{PORTS['manager']}"

    def serve(self, name: str, binary: str, command: str, *settings: str) -> str:
        own = [f"leadership.address={self.addresses[name]}"] if name in MANAGERS else []
        return super().serve(name, binary, command, *settings, *own)

    def start_host(self, name: str, *flags: str) -> None:
        super().start_host(name, f"--advertise={name}.{DOMAIN}", *flags)


def slow_dns(trial: Trial) -> None:
    """Name look-ups take 1.2 s, and two leaders are restarted in turn. Then they get no answer, and a third one is."""
    hosts, cluster = trial.start_hosts(), trial.cluster
    assert isinstance(cluster, NamedCluster)
    # The first successor may be a manager to which the hosts are still connected.
    for delay, fault in ((SLOW_S, "slow"), (SLOW_S, "still slow"), (None, "silent")):
        cluster.dns.delay, queries, leader = delay, cluster.dns.queries, cluster.await_leader()
        trial.say(f"DNS is {fault}; restarting {leader}")
        cluster.stop(leader)
        cluster.manager(leader)
        trial.wait(3 * WITNESS_LEASE_S)
        trial.expect(f"names are looked up while DNS is {fault}", cluster.dns.queries > queries)
        trial.expect("all shards are served", trial.all_served())
    logs = (cluster.processes[name].log.read_text() for name in (*hosts, GATEWAY))
    trial.expect("the hosts' and the gateway's logs name DNS", all("a DNS look-up" in log for log in logs))
    cluster.dns.delay = 0.0
    trial.await_grants()
    trial.expect_no_harm()
