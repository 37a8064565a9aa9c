"""Machines in network namespaces. Needs root, ip and iptables."""

import contextlib
import ctypes
import json
import os
from collections.abc import Iterator
from contextlib import AbstractContextManager

from testbed.checks import Failed
from testbed.commands import attempt, run

CONTROL = "control"  # the host that the script itself runs on
CLONE_NEWNET = 0x40000000
PREFIX_BITS = 15
# The most bytes that a packet may have on a path with the wrong MTU. The hosts send up to 1500.
PATH_MTU = 1450


def move_to(file):
    if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
        raise Failed(f"cannot enter the network namespace {file.name}: {os.strerror(ctypes.get_errno())}")


def enter(namespace):
    """Moves the calling thread, and what it starts from now on, into a network namespace."""
    with open(f"/run/netns/{namespace}") as file:
        move_to(file)


@contextlib.contextmanager
def inside(namespace):
    """As `enter`, until the block ends."""
    with open("/proc/thread-self/ns/net") as before:
        enter(namespace)
        try:
            yield
        finally:
            move_to(before)


class Network:
    """Hosts on a switch, each in its own namespace. A cut drops packets and leaves every socket open."""

    hosts = ()  # a subclass names them

    def __init__(self, missed):
        # Named as tests/harness/src/netns.rs names its own: whoever comes next removes what a killed process left behind.
        self.prefix, self.made, self.missed = f"leasehold-{os.getpid()}", [], missed
        switch = self.add("switch")
        run("ip", "-n", switch, "link", "add", "name", "switch", "type", "bridge")
        run("ip", "-n", switch, "link", "set", "switch", "up")
        for number, host in enumerate(self.hosts, 1):
            there, port = self.add(host), f"port{number}"
            run("ip", "-n", switch, "link", "add", port, "type", "veth", "peer", "name", "net0", "netns", there)
            run("ip", "-n", switch, "link", "set", port, "master", "switch", "up")
            run("ip", "-n", there, "address", "add", f"{self.address(host)}/{PREFIX_BITS}", "dev", "net0")
            run("ip", "-n", there, "link", "set", "net0", "up")
            run("ip", "-n", there, "link", "set", "lo", "up")

    def add(self, host):
        namespace = self.namespace(host)
        run("ip", "netns", "add", namespace)
        self.made.append(namespace)
        return namespace

    def fix_neighbours(self) -> None:
        """Gives each host the hardware addresses of all others.

        Linux learns at most 1,024 of them in all namespaces together, which is too few for over 30 hosts.
        """
        entries = {}
        for host in self.hosts:
            [link] = json.loads(run("ip", "-j", "-n", self.namespace(host), "link", "show", "net0"))
            entries[host] = f"neighbour replace {self.address(host)} lladdr {link['address']} dev net0 nud permanent\n"
        for host in self.hosts:
            others = "".join(entry for other, entry in entries.items() if other != host)
            run("ip", "-n", self.namespace(host), "-batch", "-", stdin=others)

    def namespace(self, host):
        return f"{self.prefix}-{host}"

    @classmethod
    def of(cls, names):
        """The subclass with these hosts."""
        return type(cls.__name__, (cls,), {"hosts": tuple(names)})

    @classmethod
    def address(cls, host):
        """In 198.18.0.0/15, which is kept for tests (RFC 2544)."""
        return f"198.18.0.{cls.hosts.index(host) + 1}"

    def on_host(self, host):
        """The words before a command that is to run there; none if there is no such host."""
        return ["nsenter", f"--net=/run/netns/{self.namespace(host)}"] if host in self.hosts else []

    def rules(self, host, *args):
        return run("nsenter", f"--net=/run/netns/{self.namespace(host)}", "iptables", "-w", *args)

    def drop(self, host, *rule):
        self.rules(host, "-A", *rule, "-j", "DROP")

    def cut(self, host, ways=("in", "out")):
        """From now on drops what a host hears, or says, or both."""
        if "in" in ways:
            self.drop(host, "INPUT", "-i", "net0")
        if "out" in ways:
            self.drop(host, "OUTPUT", "-o", "net0")

    def separate(self, host, others):
        """Drops what passes between a host and some others, both ways."""
        addresses = ",".join(map(self.address, others))
        self.drop(host, "INPUT", "-s", addresses)
        self.drop(host, "OUTPUT", "-d", addresses)

    @contextlib.contextmanager
    def filtered(self, host: str, *rules: tuple[object, ...], table: str = "filter") -> Iterator[None]:
        """Gives a host these rules of iptables until the block ends."""
        with contextlib.ExitStack() as added:
            for rule in rules:
                self.rules(host, "-t", table, "-A", *rule)
                added.callback(self.rules, host, "-t", table, "-D", *rule)
            yield

    def refused(self, source: str, target: str, port: int) -> AbstractContextManager[None]:
        """Resets one host's connections to a port of another. That includes open ones."""
        inbound = ("INPUT", "-p", "tcp", "-s", self.address(source), "--dport", port)
        return self.filtered(target, (*inbound, "-j", "REJECT", "--reject-with=tcp-reset"))

    @contextlib.contextmanager
    def misdirected(self, source: str, target: str, port: int, other_port: int) -> Iterator[None]:
        """One host's new connections to a port of another arrive at `other_port`. Its open ones are reset."""
        inbound = ("PREROUTING", "-p", "tcp", "-s", self.address(source), "--dport", port)
        redirect = (*inbound, "-j", "REDIRECT", "--to-ports", other_port)
        with self.filtered(target, redirect, table="nat"), self.refused(source, target, port):
            yield

    def dropped(self, source: str, target: str, port: int, *match: object) -> AbstractContextManager[None]:
        """Drops the packets of one host's connections to a port of another, both ways. `match` selects only some."""
        inbound = ("INPUT", "-p", "tcp", "-s", self.address(source), "--dport", port)
        outbound = ("OUTPUT", "-p", "tcp", "-d", self.address(source), "--sport", port)
        return self.filtered(target, (*inbound, *match, "-j", "DROP"), (*outbound, *match, "-j", "DROP"))

    def large_packets_dropped(self, source: str, target: str, port: int) -> AbstractContextManager[None]:
        """As on a path with the wrong MTU, where no router tells the sender."""
        return self.dropped(source, target, port, "-m", "length", "--length", f"{PATH_MTU + 1}:65535")

    def new_connections_dropped(self, source: str, target: str, port: int) -> AbstractContextManager[None]:
        """Open connections go on."""
        return self.dropped(source, target, port, "--syn")

    @contextlib.contextmanager
    def lossy(self, one: str, other: str, share: float) -> Iterator[None]:
        """Loses this share of the packets between two hosts, in each direction."""
        by_chance = ("-m", "statistic", "--mode", "random", "--probability", share, "-j", "DROP")
        # Each end drops what it receives. A sender would notice that its own filter drops a packet, and send it again.
        with (
            self.filtered(one, ("INPUT", "-s", self.address(other), *by_chance)),
            self.filtered(other, ("INPUT", "-s", self.address(one), *by_chance)),
        ):
            yield

    @contextlib.contextmanager
    def readdressed(self, host: str) -> Iterator[str]:
        """Replaces a host's address until the block ends, and yields the new one."""

        def replace(old: str, new: str) -> None:
            for verb, address in (("delete", old), ("add", new)):
                run("ip", "-n", self.namespace(host), "address", verb, f"{address}/{PREFIX_BITS}", "dev", "net0")

        usual = self.address(host)
        other = f"198.18.1.{self.hosts.index(host) + 1}"
        replace(usual, other)
        try:
            yield other
        finally:
            replace(other, usual)

    def take_address(self, host: str, of: str) -> None:
        """Gives a host the address of another, beside its own. All hosts forget who had it."""
        run("ip", "-n", self.namespace(host), "address", "add", f"{self.address(of)}/{PREFIX_BITS}", "dev", "net0")
        for each in self.hosts:
            run("ip", "-n", self.namespace(each), "neighbour", "flush", self.address(of))

    def unplug(self, hosts):
        """Takes hosts off the switch for good, all at the same moment."""
        switch, group = ("ip", "-n", self.namespace("switch"), "link", "set"), ("group", 1)
        for host in hosts:
            run(*switch, f"port{self.hosts.index(host) + 1}", *group)
        run(*switch, *group, "nomaster")

    def isolate(self, hosts):
        """Cuts several hosts off together. They still reach each other."""
        others = ",".join(map(self.address, hosts))
        for host in hosts:
            self.rules(host, "-A", "INPUT", "-s", others, "-j", "ACCEPT")
            self.rules(host, "-A", "OUTPUT", "-d", others, "-j", "ACCEPT")
        for host in hosts:
            self.cut(host)

    def heal(self, host, met=all):
        """Drops nothing any more. Each rule (or `any`) must have met packets: one that did not has cut nothing off."""
        rules = [line.split() for line in self.rules(host, "-L", "-n", "-v", "-x").splitlines() if " DROP " in line]
        if not met(int(rule[0]) for rule in rules):
            self.missed.append(f"no packet to or from {host} was there to be dropped")
        self.rules(host, "-F")

    def end(self):
        for namespace in self.made:
            attempt("ip", "netns", "delete", namespace)
