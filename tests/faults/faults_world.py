"""The cluster of the fault matrix: each process on a host of its own, in network namespaces, with clocks and a disk that the
script drives."""

import contextlib
import json
import mmap
import os
import platform
import shutil
import signal
import struct
import subprocess
import time
from pathlib import Path

from demo_cluster import PATIENCE, Failed, wait_for
from demo_ha import MANAGERS, MEMBERS, HaCluster
from demo_network import CONTROL, Network, enter, run

EXECUTORS = ("executor-1", "executor-2", "executor-3")
GATEWAYS = ("gateway-1", "gateway-2")
HOSTS = (*MEMBERS, *MANAGERS, *EXECUTORS, *GATEWAYS, CONTROL)
PORTS = {"manager": 7470, "executor": 7480, "gateway": 7490}
ALLOWANCE = 0.05  # lease.allowance: large, so that clocks at its ends are seen to differ
LIMIT = 64  # limits.calls, so that a process can be asked for many times what it takes
CONTROL_FILE = 120  # bytes: `struct control` of faults_preload.c
CLOCKS = (time.CLOCK_REALTIME, time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME)
REALTIME, MONOTONIC, BOOTTIME = range(3)


class MatrixNetwork(Network):
    hosts = HOSTS


class Control:
    """What one process is shown of time, and how slow its disk is: the file that faults_preload.c reads."""

    def __init__(self, path):
        self.path = path
        with open(path, "w+b") as file:
            file.write(bytes(CONTROL_FILE))
            file.flush()
            self.map = mmap.mmap(file.fileno(), CONTROL_FILE)
        self.reset()

    def reset(self):
        """The machine's clocks, and its disk. For the next life of the process."""
        self.turn, self.delay = 0, 0.0
        self.lines = [(now, now, 0) for now in map(time.clock_gettime_ns, CLOCKS)]
        struct.pack_into("<4Q", self.map, 88, 0, 0, 0, 0)
        self.write()

    def write(self):
        struct.pack_into("<Q", self.map, 0, self.turn + 1)
        struct.pack_into("<9qq", self.map, 8, *(part for line in self.lines for part in line), int(self.delay * 1e9))
        self.turn += 2
        struct.pack_into("<Q", self.map, 0, self.turn)

    def change(self, clock, jump=0.0, rate=None, held=0):
        """From now on: ahead by `jump` seconds, gaining `rate` on the machine's clock, less the `held` ns that it stood still."""
        real, shown, gain = self.lines[clock]
        now = time.clock_gettime_ns(CLOCKS[clock])
        span = now - held - real
        shown += span + (span * gain >> 40) + int(jump * 1e9)
        self.lines[clock] = (now, shown, gain if rate is None else round(rate * 2**40))
        self.write()

    def pace(self, rate):
        """All clocks gain `rate`."""
        for clock in range(3):
            self.change(clock, rate=rate)

    def slow(self, delay):
        """Each sync takes so much longer."""
        self.delay = delay
        self.write()

    def was_read(self, clock):
        """Whether the process has read that clock since the last change of anything here."""
        return struct.unpack_from("<3Q", self.map, 88)[clock] == self.turn

    def held(self):
        """How many syncs of this life took longer."""
        return struct.unpack_from("<Q", self.map, 112)[0]


class World(HaCluster):
    """Three etcd members, three managers, three executors, two gateways, and a host for the script and its callers."""

    counts_through = "gateway-2"

    def __init__(self, options, folder, profile):
        if platform.machine() != "x86_64" or os.geteuid():
            raise Failed("the fault matrix needs x86-64 Linux (for faults_preload.c) and root (for network namespaces)")
        super().__init__(options, folder)
        self.profile = f"lease.profile={profile}"
        self.missed = []  # why a fault was none, in words
        self.meanwhile = contextlib.nullcontext  # what surrounds the time that a fault lasts
        self.network = MatrixNetwork(self.missed)
        enter(self.network.namespace(CONTROL))
        self.addresses = {manager: f"{self.network.address(manager)}:{PORTS['manager']}" for manager in MANAGERS}
        self.manager_grpc = ",".join(self.addresses.values())
        self.library = self.folder / "faults_preload.so"
        run("cc", "-O2", "-Wall", "-shared", "-fPIC", "-fno-stack-protector", "-fcf-protection=none", "-pthread",
            "-o", self.library, Path(__file__).with_name("faults_preload.c"))  # fmt: skip
        self.controls = {name: Control(self.folder / f"{name}.faults") for name in HOSTS if name != CONTROL}
        self.frozen_at = {}
        self.worlds = 1

    def command(self, name, program):
        """On the host of that name, with clocks and a disk of its own; anything else beside the script."""
        if name not in self.controls:
            return ["nice", "-n", "5", program]
        self.controls[name].reset()
        namespace = f"--net=/run/netns/{self.network.namespace(name)}"
        return ["nsenter", namespace, "env", f"LD_PRELOAD={self.library}",
                f"LEASEHOLD_FAULTS={self.controls[name].path}", "RUST_BACKTRACE=1", program]  # fmt: skip

    def client(self, member):
        return f"http://{self.network.address(member)}:2379"

    def peer(self, member):
        return f"http://{self.network.address(member)}:2380"

    def listens(self, name):
        """The settings of its ports."""
        port, address = PORTS[name.partition("-")[0]], self.network.address(name)
        return f"listen.grpc={address}:{port}", f"listen.http={address}:{port + 1}", f"limits.calls={LIMIT}"

    def manager(self, name):
        self.serve(
            name, "shard-manager", "serve", *self.listens(name), self.profile, f"lease.allowance={ALLOWANCE:.0%}",
            f"store.url=etcd:{','.join(map(self.client, MEMBERS))}", f"cluster.shard_count={self.shards}",
            "leadership.leader_lease_ttl=3s", "store.request_timeout=1s", "leadership.standby_grpc=redirect",
            "store.compaction_retention_revisions=0",
        )  # fmt: skip

    def executor(self, name):
        self.executors[name] = self.serve(
            name, "shard-executor", "serve", *self.listens(name), f"executor.name={name}", self.profile,
            f"lease.allowance={ALLOWANCE:.0%}", f"executor.managers={self.manager_grpc}",
            "executor.handoff_grace=1s", "oplog.url=sqlite:oplogs",
        )  # fmt: skip

    def gateway(self, name):
        settings = (*self.listens(name), f"route.managers={self.manager_grpc}")
        self.gateways[name] = self.serve(name, "shard-executor", "route", *settings)

    def start(self, name):
        """Starts a life of whatever has that name."""
        kind = {"etcd": self.etcd, "manager": self.manager, "executor": self.executor, "gateway": self.gateway}
        kind[name.partition("-")[0]](name)

    def start_all(self):
        for member in MEMBERS:
            self.etcd(member)
        self.wait_for_etcd()
        for name in (*MANAGERS, *EXECUTORS, *GATEWAYS):
            self.start(name)

    def wait_for_etcd(self):
        for member in MEMBERS:
            wait_for(f"{member} to be healthy", lambda: self.etcd_is_healthy(member))

    def freeze(self, name):
        """Stops a process, and notes when every thread of it had stopped."""
        self.signal(name, signal.SIGSTOP)
        wait_for(f"{name} to have stopped", lambda: self.frozen(name), pause=0.005)
        self.frozen_at[name] = time.monotonic_ns()

    def wake(self, name, slept=False):
        """Lets it go on; if it slept, MONOTONIC stood still meanwhile, and BOOTTIME did not."""
        if slept:
            self.controls[name].change(MONOTONIC, held=time.monotonic_ns() - self.frozen_at[name])
        self.signal(name, signal.SIGCONT)

    def wipe(self, snapshot=None):
        """Ends every member, and starts all with nothing, or with what a snapshot remembers."""
        for member in MEMBERS:
            self.signal(member, signal.SIGKILL)
        peers = ",".join(f"{member}={self.peer(member)}" for member in MEMBERS)
        for member in MEMBERS:
            shutil.rmtree(self.folder / member)
            if snapshot:
                run("env", "ETCDCTL_API=3", "etcdctl", "snapshot", "restore", snapshot, "--name", member,
                    "--data-dir", self.folder / member, "--initial-cluster", peers,
                    "--initial-advertise-peer-urls", self.peer(member),
                    "--initial-cluster-token", f"restored-{self.worlds}")  # fmt: skip
        for member in MEMBERS:
            self.etcd(member)
        self.wait_for_etcd()
        self.worlds += 1

    def etcdctl(self, *args):
        """What etcdctl prints, asked of a member that answers."""
        member = next(filter(self.etcd_is_healthy, MEMBERS), MEMBERS[0])
        return run("env", "ETCDCTL_API=3", "etcdctl", "--endpoints", self.client(member), *args)

    def shares(self):
        """Owner and epoch of each shard, as the managers tell."""
        try:
            return json.loads(self.run("shard-manager", "shards", "--json", "--manager", self.manager_grpc))
        except (ValueError, subprocess.SubprocessError):
            return None

    def drain(self, name, word="drain"):
        """Asks the leader to drain an executor, or to `undrain` it; whether it says that it has."""
        command = [self.bin / "shard-manager", word, name, "--manager", self.manager_grpc]
        return subprocess.run(command, cwd=self.folder, capture_output=True, timeout=PATIENCE).returncode == 0

    def owned(self, name):
        """How many shards an executor owns or releases; none if no manager says."""
        owners = [shard["owner"] for shard in self.shares() or ()]
        return sum(owner == name for owner in owners) if owners else None

    def end(self):
        super().end()
        self.network.end()
