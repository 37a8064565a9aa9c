"""Four executors and two bridged applications share a web server's limits, 5 requests a second and 3 at once.

An executor is killed, one is frozen for two leases, the manager is replaced and the rate is changed. The verdict comes
from the web server's own notes. Exit code 0: they show no instant above a limit, at least 95 % of the rate was used,
and no caller saw an error.
"""

import json
import signal
import sys
import threading
import time

from chaos.quota.servers import WebServer, application, greatest_burst, most_at_once, post
from testbed.checks import Failed, say
from testbed.clusters.agents import LEASE, RENEW_AFTER, AgentCluster
from testbed.script import arguments, perform
from testbed.waiting import wait_for

RATE, NEW_RATE, BURST, SLOTS = 5, 4, 2, 3
LEAST_USE = 0.95
JITTER = 0.1  # seconds by which the way from an executor to the web server may vary
EXECUTORS = tuple(f"executor-{number}" for number in range(1, 5))
METHODS = {"mailer": "send", "crawler": "fetch"}


class QuotaDemo:
    """Keeps the demand above the limits while the faults happen."""

    def __init__(self, cluster, options):
        self.cluster, self.short, self.web = cluster, options.short, WebServer()
        self.errors, self.phases, self.stopped = [], [], threading.Event()
        self.changed = self.woken = None
        self.frozen_epochs = {}

    def start(self):
        say(f"starting a manager, four executors, two applications and a gateway in {self.cluster.folder}")
        self.cluster.manager()
        self.set_rate(RATE)
        # A request goes on after its executor has died, so the slot stays taken a little longer.
        self.set_quota("connections", "--concurrency", str(SLOTS), "--linger", "1s")
        apps = ",".join(f"{kind}=http://{application(self.web)}" for kind in METHODS)
        uses = ",".join(f"{kind}.{METHODS[kind]}={quota}:1" for kind in METHODS for quota in ("requests", "connections"))
        for name in EXECUTORS:
            self.cluster.executor(name, f"bridge.apps={apps}", f"agents.uses={uses}")
        self.cluster.gateway("gateway-1")

    def set_quota(self, *args):
        self.cluster.admin("quota", "set", *args)

    def set_rate(self, rate):
        self.set_quota("requests", "--rate", f"{rate}/s", "--burst", str(BURST))

    def agents_on(self, executor, kind):
        """The paths and epochs of the agents of one type that an executor owns."""
        for number in range(100):
            found = json.loads(self.cluster.page("manager", f"/v1/where/{kind}/{number}"))
            if found["state"] == "owned" and found["owner"]["name"] == executor:
                yield f"/agents/{kind}/{number}/{METHODS[kind]}", found["epoch"]

    def call(self, path):
        try:
            while not self.stopped.is_set():
                status, body = post(self.cluster.http["gateway-1"], f"/v1{path}", None)
                if status != 200:
                    raise Failed(f"{status} {body}")
        except (Failed, OSError) as error:
            self.errors.append(f"{path}: {error}")

    def run(self, executors):
        wait_for("every shard to be served", lambda: self.cluster.settled(executors))
        paths = [
            wait_for(f"an agent on {name}", lambda name=name, kind=kind: next(self.agents_on(name, kind), None))[0]
            for name in EXECUTORS for kind in METHODS
        ]  # fmt: skip
        callers = [threading.Thread(target=self.call, args=[path], daemon=True) for path in paths]
        for caller in callers:
            caller.start()
        self.phase("no fault", lambda: None)
        self.phase("kill -9 an executor", lambda: self.cluster.signal("executor-1", signal.SIGKILL))
        self.phase("freeze one for two leases", self.freeze)
        self.phase("replace the manager", self.replace_manager)
        self.phase(f"change the rate to {NEW_RATE}/s", self.change_rate)
        self.stopped.set()
        for caller in callers:
            caller.join()
        if self.errors:
            raise Failed(self.errors[0])
        self.judge_limits()
        self.judge_use()

    def phase(self, name, fault):
        """Applies a fault, then keeps the load up. Requests must flow again."""
        say(name)
        began = time.monotonic()
        fault()
        seen = len(self.web.notes)
        wait_for("further requests", lambda: len(self.web.notes) > seen + 2 * SLOTS)
        time.sleep(max(0, began + (LEASE if self.short else 8 * LEASE) - time.monotonic()))
        self.phases.append((name, began, time.monotonic()))

    def freeze(self):
        self.frozen_epochs = dict(agent for kind in METHODS for agent in self.agents_on("executor-2", kind))
        self.cluster.signal("executor-2", signal.SIGSTOP)
        time.sleep(2 * LEASE)
        self.woken = time.monotonic()
        self.cluster.signal("executor-2", signal.SIGCONT)

    def replace_manager(self):
        self.cluster.signal("manager", signal.SIGKILL)
        self.cluster.manager()

    def change_rate(self):
        self.set_rate(NEW_RATE)
        self.changed = time.monotonic()

    def allowed(self, start, end, delay=0):
        """How many requests the rate allows in an interval, if its change takes effect after `delay`."""
        change = min(max(self.changed + delay, start), end)
        return RATE * (change - start) + NEW_RATE * (end - change)

    def judge_limits(self):
        """Only a request that the frozen executor had admitted, and sent on waking, is left out."""
        notes = [it for it in self.web.notes if it.began < self.woken or self.frozen_epochs.get(it.agent) != it.epoch]
        late, at_once = len(self.web.notes) - len(notes), most_at_once(notes)
        # On a busy machine the way may take any time. But a request holds a slot on it, so at most SLOTS are delayed.
        margin, delay = (SLOTS, LEASE) if self.short else (RATE * JITTER, RENEW_AFTER)
        burst = greatest_burst(notes, lambda start, end: self.allowed(start, end, delay))
        print(f"\nThe web server noted {len(self.web.notes)} requests; {late} were admitted before the freeze and sent after it.")
        print(f"Most at once: {at_once} (limit {SLOTS}).")
        print(f"Most in any interval beyond rate x length: {burst:.2f} (burst {BURST}, plus {margin} for delays on the way).")
        if late > SLOTS or at_once > SLOTS or burst > BURST + margin:
            raise Failed("the web server was called above its limits")

    def judge_use(self):
        print("\nUse = requests that began / (rate x time). No time is left out for a fault.")
        for name, start, end in [*self.phases, ("the whole run", self.phases[0][1], self.phases[-1][2])]:
            served, allowed = sum(start <= note.began < end for note in self.web.notes), self.allowed(start, end)
            print(f"  {name:28}{end - start:6.1f} s {served:5} of {allowed:5.1f} {served / allowed:7.1%}")
        if self.short:
            print("The short run is nearly all faults, so its use is not judged.")
        elif served < LEAST_USE * allowed:
            raise Failed(f"less than {LEAST_USE:.0%} of the rate was used")


if __name__ == "__main__":
    parser = arguments(__doc__)
    parser.add_argument("--short", action="store_true", help="the same faults in 25 s; judges the limits, not the use")
    parser.set_defaults(shards=16)
    sys.exit(perform(QuotaDemo, AgentCluster, parser.parse_args()))
