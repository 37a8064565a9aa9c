"""Who watches the cluster of the fault matrix: callers, and the executors' own word beside each other."""

import collections
import socket
import struct
import threading
import time
import uuid

from chaos.faults.wire import Connection, fields, numbers
from chaos.faults.world import EXECUTORS
from testbed.calls import BROKEN, connect
from testbed.checks import Failed
from testbed.clusters.standbys import GATEWAYS, PORTS
from testbed.network import enter
from testbed.workloads.probes import PROBE_PAUSE, Probes

LOOK_PAUSE = 0.04  # between two questions to one executor
LOOK_PATIENCE = 1.0
INSPECT = "/leasehold.v1.ExecutorService/Inspect"

# That an executor's life admits a shard at an epoch, for certain from `begun` to `ended`.
Span = collections.namedtuple("Span", "life epoch begun ended")


class Callers(Probes):
    """Probes that do as callers are told to: what got no answer is repeated under its key, at the other gateway."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.patience, self.home = 30.0, 0
        self.met, self.broken = [], []  # errors, each with the gateway that was asked; violations
        self.counted = collections.Counter()

    def connect(self, shard):
        name = GATEWAYS[shard % len(GATEWAYS)]
        return connect(self.cluster.http[name], timeout=self.patience)

    def probe(self, shard, agent):
        """Each answered call must have counted once, whichever of its attempts it was."""
        at, home, connection = shard, self.home, None
        while not self.stopped.wait(PROBE_PAUSE):
            key = uuid.uuid4().hex
            while not self.stopped.is_set():
                if home != self.home:
                    at, home, connection = shard, self.home, None
                try:
                    connection = connection or self.connect(at)
                    answer = self.ask(connection, agent, "increment", Idempotency_Key=key)
                    break
                except (Failed, *BROKEN) as error:
                    self.met.append((GATEWAYS[at % len(GATEWAYS)], repr(error)))
                    at, connection = at + 1, None
                    self.stopped.wait(0.02)
            else:
                return
            self.counted[shard] += 1
            if answer.value != self.counted[shard]:
                self.broken.append(f"{agent}: {answer.value} counted after {self.counted[shard]} calls")
                self.counted[shard] = answer.value
            self.answers[shard].append(answer)

    def go_home(self, patience):
        """From the next call on each caller asks its own gateway again, and gives up an attempt after so long."""
        self.patience, self.home = patience, self.home + 1

    def stop(self):
        self.stopped.set()
        for thread in self.threads:
            thread.join(40)


class Watch:
    """Asks every executor, on its own host, what it admits, again and again, and compares the answers."""

    def __init__(self, world):
        self.world, self.stopped, self.lock = world, threading.Event(), threading.Lock()
        self.broken, self.asked = [], collections.Counter()
        self.renew(strict=True)
        self.threads = [threading.Thread(target=self.look, args=[name], daemon=True) for name in EXECUTORS]

    def renew(self, strict):
        """Forgets everything. In a new world epochs begin anew, and an old lease may still be out (`strict` False)."""
        with self.lock:
            self.strict, self.last, self.spans = strict, {}, collections.defaultdict(dict)
            self.newest, self.holders, self.overlaps = {}, {}, 0.0

    def start(self):
        for thread in self.threads:
            thread.start()

    def stop(self):
        self.stopped.set()
        for thread in self.threads:
            thread.join(5)

    def admitted(self, name):
        """The shards that an executor admitted when it last answered."""
        with self.lock:
            return set(self.last[name][1]) if name in self.last else set()

    def look(self, name):
        enter(self.world.network.namespace(name))
        connection = None
        while not self.stopped.wait(LOOK_PAUSE):
            try:
                begun = time.monotonic()
                address = self.world.network.address(name)
                connection = connection or Connection(address, PORTS["executor"], LOOK_PATIENCE)
                answer = fields(connection.call(INSPECT))
            except OSError:
                connection = connection and connection.close()
                continue
            held = zip(numbers(answer.get(6, b"")), numbers(answer.get(7, b"")))
            admits = dict(held) if answer.get(5) else {}
            with self.lock:
                self.asked[name] += 1
                self.compare(name, answer[1].hex(), admits, begun, time.monotonic())

    def compare(self, name, life, admits, begun, ended):
        """`admits` held at some instant between `begun` and `ended`."""
        before_life, before, before_ended = self.last.get(name, (None, {}, 0.0))
        self.last[name] = (life, admits, ended)
        for shard, epoch in admits.items():
            holder = self.holders.setdefault((shard, epoch), life)
            if holder != life:
                self.breaks(shard, f"epoch {epoch} was told to two executors, {holder} and {life} (S2)")
            newest, since = self.newest.get(shard, (0, 0.0))
            if epoch < newest and begun > since:
                self.breaks(shard, f"{name} admits at epoch {epoch}, {begun - since:.3f} s after another did at {newest} (S1)")
            if epoch > newest:
                self.newest[shard] = (epoch, ended)
            if before_life == life and before.get(shard) == epoch:
                known = self.spans[shard].get((life, epoch))
                span = Span(life, epoch, known.begun if known else before_ended, begun)
                self.spans[shard][life, epoch] = span
                self.overlapping(shard, span)

    def overlapping(self, shard, span):
        for other in self.spans[shard].values():
            both = min(span.ended, other.ended) - max(span.begun, other.begun)
            if other.life != span.life and both > 0:
                self.overlaps = max(self.overlaps, both)
                self.breaks(shard, f"two executors admit it for {both:.3f} s, at {other.epoch} and {span.epoch} (S1)")

    def breaks(self, shard, what):
        if self.strict:
            self.broken.append(f"shard {shard}: {what}")


def prove():
    """Fails unless a watch sees each breach there can be, and none where there is none: of made-up answers, before real ones count."""
    first, second = ("executor-1", "life 1"), ("executor-2", "life 2")
    told = {
        "": [(*first, {0: 1}, 0.0, 0.1), (*first, {0: 1}, 1.0, 1.1), (*second, {0: 2}, 1.2, 1.3), (*second, {0: 2}, 2.0, 2.1)],
        "two executors admit it for 0.600 s": [
            (*first, {0: 1}, 0.0, 0.1), (*second, {0: 2}, 0.2, 0.3), (*second, {0: 2}, 0.9, 1.0), (*first, {0: 1}, 1.0, 1.1),
        ],
        "after another did at 2": [(*second, {0: 2}, 0.0, 0.1), (*first, {0: 1}, 0.2, 0.3)],
        "was told to two executors": [(*first, {0: 1}, 0.0, 0.1), (*second, {0: 1}, 0.2, 0.3)],
    }
    for breach, answers in told.items():
        watch = Watch(None)
        for answer in answers:
            watch.compare(*answer)
        if not (any(breach in seen for seen in watch.broken) if breach else not watch.broken):
            raise Failed(f"the watch is blind: of {breach or 'a sound hand-over'!r} it says {watch.broken}")


class LateOrder:
    """Something to write for a leader that is no longer one once it can: to drain an executor."""

    PATH = "/leasehold.v1.ManagerService/SetDraining"

    def __init__(self, world, manager, executor):
        self.connection = Connection(world.network.address(manager), PORTS["manager"], 1.0)
        # SetDrainingRequest: its name, and that it is to leave.
        self.message = b"\x0a" + bytes([len(executor)]) + executor.encode() + b"\x10\x01"

    def give(self):
        """To whoever is cut off or stands still: it may be heard at once, when that is over, or never."""
        self.connection.begin(self.PATH, self.message)

    def carried_out(self):
        """Whether it is said to be done."""
        try:
            self.connection.answer()
            return True
        except OSError:
            return False
        finally:
            # What was not heard by now is not to be heard later, when that manager may lead again.
            self.connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.connection.buffer.close()
            self.connection.close()
