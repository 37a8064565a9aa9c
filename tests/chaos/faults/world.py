"""The cluster of the fault matrix: each process on a host of its own, in network namespaces, with clocks and a disk that the
script drives."""

import contextlib
import mmap
import platform
import shutil
import signal
import struct
import subprocess
import time
from pathlib import Path

from testbed.checks import Failed
from testbed.clusters.standbys import GATEWAYS, MANAGERS, NetworkCluster
from testbed.commands import run
from testbed.stores.etcd import ETCDCTL, MEMBERS, Etcd
from testbed.waiting import wait_for

EXECUTORS = ("executor-1", "executor-2", "executor-3")
ALLOWANCE = 0.05  # lease.allowance: large, so that clocks at its ends are seen to differ
WITNESS_LEASE = 3.0  # witness.lease
LIMIT = 64  # limits.calls, so that a process can be asked for many times what it takes
CONTROL_FILE = 120  # bytes: `struct control` of preload.c
CLOCKS = (time.CLOCK_REALTIME, time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME)
REALTIME, MONOTONIC, BOOTTIME = range(3)


class Control:
    """What one process is shown of time, and how slow its disk is: the file that preload.c reads."""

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


class World(NetworkCluster):
    """A store, three managers, three executors, two gateways, and a host for the script and its callers."""

    counts_through = "gateway-2"

    def __init__(self, options, folder, store, profile, witnesses=False):
        if platform.machine() != "x86_64":
            raise Failed("the fault matrix needs x86-64 Linux, for preload.c")
        super().__init__(options, folder, store, EXECUTORS)
        self.profile = f"lease.profile={profile}"
        self.manager_settings = (f"lease.allowance={ALLOWANCE:.0%}",)
        if witnesses:
            self.manager_settings += (f"witness.managers={self.manager_grpc}", f"witness.lease={WITNESS_LEASE:g}s")
        driven = [*MANAGERS, *EXECUTORS, *GATEWAYS]
        if store is Etcd:
            # Only etcd is faulted itself, and only its history must be kept from compaction.
            driven += MEMBERS
            self.manager_settings += ("store.compaction_retention_revisions=0",)
        self.meanwhile = contextlib.nullcontext  # what surrounds the time that a fault lasts
        self.library = self.folder / "faults_preload.so"
        run("cc", "-O2", "-Wall", "-shared", "-fPIC", "-fno-stack-protector", "-fcf-protection=none", "-pthread",
            "-o", self.library, Path(__file__).with_name("preload.c"))  # fmt: skip
        self.controls = {name: Control(self.folder / f"{name}.faults") for name in driven}
        self.frozen_at = {}
        self.worlds = 1

    def launcher(self, name):
        """On the host of that name, with clocks and a disk of its own; anything else beside the script."""
        if name not in self.network.hosts:
            return ["nice", "-n", "5"]
        if name not in self.controls:
            return self.on_host(name)
        self.controls[name].reset()
        return [*self.on_host(name), "env", f"LD_PRELOAD={self.library}",
                f"LEASEHOLD_FAULTS={self.controls[name].path}", "RUST_BACKTRACE=1"]  # fmt: skip

    def serve(self, name, binary, command, *settings):
        return super().serve(name, binary, command, *settings, f"limits.calls={LIMIT}")

    def executor(self, name):
        super().executor(name, f"lease.allowance={ALLOWANCE:.0%}")

    def start(self, name):
        """Starts a life of whatever has that name."""
        kind = {"manager": self.manager, "executor": self.executor, "gateway": self.gateway}
        start = self.store.start if name in self.store.members else kind[name.partition("-")[0]]
        start(name)

    def start_all(self):
        self.store.start_all()
        for name in (*MANAGERS, *EXECUTORS, *GATEWAYS):
            self.start(name)

    def frozen(self, name):
        """Whether no thread can run its own code. A thread of preload.c holds each fsync, and stops with the process.
        The caller of that fsync then stays in the kernel, in state D."""
        return self.processes[name].thread_states() in ({"T"}, {"T", "D"})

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
        """Ends every etcd member, and starts all with nothing, or with what a snapshot remembers."""
        for member in MEMBERS:
            self.signal(member, signal.SIGKILL)
        for member in MEMBERS:
            shutil.rmtree(self.folder / member)
            if snapshot:
                run(*ETCDCTL, "snapshot", "restore", snapshot, "--name", member,
                    "--data-dir", self.folder / member, "--initial-cluster", self.store.peers(),
                    "--initial-advertise-peer-urls", self.store.peer(member),
                    "--initial-cluster-token", f"restored-{self.worlds}")  # fmt: skip
        self.store.start_all()
        self.worlds += 1

    def shares(self):
        """Owner and epoch of each shard, as the managers tell."""
        try:
            return self.report("shards")
        except (ValueError, subprocess.SubprocessError):
            return None

    def drain(self, name, word="drain"):
        """Asks the leader to drain an executor, or to `undrain` it; whether it says that it has."""
        return self.run(word, name).returncode == 0

    def owned(self, name):
        """How many shards an executor owns or releases; none if no manager says."""
        owners = [shard["owner"] for shard in self.shares() or ()]
        return sum(owner == name for owner in owners) if owners else None
