"""Six executors that accept no connection serve 200 calls a second through three gateways, with mutual TLS and tokens.

A gateway is killed. One is cut off from the manager until it is reaped, and one of its executors moves meanwhile. Then
all three are restarted. Exit code 0: no caller saw an error in the planned changes, errors and waits in the others stayed
within the bounds of `docs/ownership/tunnels.md`, every call counted once, and no lease was lost. Needs root.
"""

import collections
import contextlib
import json
import os
import signal
import socket
import ssl
import sys
import time

from testbed.calls import BROKEN, connect
from testbed.checks import Failed, say
from testbed.clusters.agents import AgentCluster
from testbed.commands import run
from testbed.network import CONTROL, Network, enter
from testbed.priority import high_priority
from testbed.script import arguments, perform
from testbed.waiting import wait_for
from testbed.workloads.probes import Probes

GATEWAYS = ("gateway-1", "gateway-2", "gateway-3")
EDGES = tuple(f"edge-{number}" for number in range(1, 7))
VIA = EDGES[::2]  # these cannot reach the manager either
RATE = 200  # calls a second
BOUND = 5.0  # seconds of errors or waiting after a tunnel is reset, as docs/ownership/tunnels.md says

Times = collections.namedtuple("Times", "profile heartbeat liveness cut pause slack")
FULL = Times(profile="lan", heartbeat=5, liveness=30, cut=40, pause=3, slack=0)
# For a machine that is busy with other work.
SHORT = Times(profile="wan", heartbeat=1, liveness=5, cut=0, pause=0, slack=25)


class EdgeNetwork(Network):
    hosts = ("manager", *GATEWAYS, *EDGES, CONTROL)


host = EdgeNetwork.address
TUNNEL_PORTS = {f"{host(name)}:7492": name for name in GATEWAYS}


class EdgeCluster(AgentCluster):
    """Each process has a network namespace. The executors share their oplogs as files."""

    def __init__(self, options, folder):
        super().__init__(options, folder)
        self.times, self.missed = SHORT if options.short else FULL, []
        self.profile, self.manager_grpc = f"lease.profile={self.times.profile}", f"{host('manager')}:7470"
        commands = [["tls", "ca"], ["token", "join"], ["token", "admin"], ["token", "caller"]]
        commands += [["tls", "cert", name, host(name)] for name in EdgeNetwork.hosts]
        for command in commands:
            run(self.bin / "shard-manager", *command, cwd=self.folder)
        self.context = ssl.create_default_context(cafile=self.folder / "certs/ca.pem")
        self.context.load_cert_chain(self.folder / f"certs/{CONTROL}.pem", self.folder / f"certs/{CONTROL}.key")
        self.tokens = {kind: (self.folder / kind).read_text().strip() for kind in ("admin", "caller")}
        self.network = EdgeNetwork(self.missed)
        self.resources.callback(self.network.end)
        enter(self.network.namespace(CONTROL))

    def on_host(self, name):
        return self.network.on_host(name)

    @staticmethod
    def credentials(name):
        tls = [f"tls.cert_file=certs/{name}.pem", f"tls.key_file=certs/{name}.key", "tls.ca_file=certs/ca.pem"]
        return [*tls, "tls.client_auth=required", "cluster.join_token_file=join"]

    def serve(self, name, binary, command, *settings):
        ports = f"listen.grpc={host(name)}:7470", f"listen.http={host(name)}:7471"
        return super().serve(name, binary, command, *ports, *self.credentials(name), *settings)

    def command_flags(self):
        return [f"--set={setting}" for setting in self.credentials(CONTROL)]

    def tls(self):
        return self.context

    def manager(self):
        self.serve(
            "manager", "shard-manager", "serve", self.profile, "store.url=sqlite:manager.db", "admin.token_file=admin",
            f"cluster.shard_count={self.shards}", "rebalance.settle=2s",
            f"membership.heartbeat={self.times.heartbeat}s", f"membership.liveness={self.times.liveness}s",
        )  # fmt: skip

    def gateway(self, name):
        settings = f"route.managers={self.manager_grpc}", "route.token_file=caller", f"tunnels.address={host(name)}:7492"
        self.gateways[name] = self.serve(name, "shard-executor", "route", *settings)
        wait_for(f"{name} to join", lambda: "the gateway is a member" in self.log(name))

    def executor(self, name):
        self.network.drop(name, "INPUT", "-i", "net0", "-p", "tcp", "--syn")
        if name in VIA:
            self.network.drop(name, "OUTPUT", "-d", host("manager"))
            way = [f"executor.via={','.join(TUNNEL_PORTS)}"]
        else:
            way = [f"executor.gateways={','.join(TUNNEL_PORTS)}", f"executor.managers={self.manager_grpc}"]
        settings = f"executor.name={name}", self.profile, "oplog.url=sqlite:oplogs", *way
        self.executors[name] = self.serve(name, "shard-executor", "serve", *settings)

    def log(self, name):
        return self.processes[name].log.read_text()

    def presence(self):
        """What the manager says of each executor."""
        answers = {}
        with contextlib.closing(connect(self.http["manager"], self.context)) as manager:
            for name in EDGES:
                manager.request("GET", f"/v1/presence/{name}", headers={"Authorization": f"Bearer {self.tokens['admin']}"})
                answers[name] = json.load(manager.getresponse())
        return answers

    def holders(self):
        """Each executor's gateway, or None."""
        return {name: TUNNEL_PORTS.get(answer.get("by")) for name, answer in self.presence().items()}

    def busiest(self):
        """The gateway with the most tunnels, and its executors."""
        holders = self.holders()
        gateway = max(GATEWAYS, key=list(holders.values()).count)
        return gateway, [name for name in EDGES if holders[name] == gateway]


class Callers(Probes):
    """One caller for each shard, behind a load balancer. After an error it repeats its call with the same key."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.in_service, self.failures = GATEWAYS, []

    def ask(self, connection, agent, method, **headers):
        return super().ask(connection, agent, method, Authorization=f"Bearer {self.cluster.tokens['caller']}", **headers)

    def connect(self, shard):
        gateways = self.in_service
        return connect(self.cluster.http[gateways[shard % len(gateways)]], self.cluster.context)

    def probe(self, shard, agent):
        answers, due, balanced_over = self.answers[shard], time.monotonic() + shard / RATE, None
        while not self.stopped.wait(max(0, due - time.monotonic())):
            due += self.cluster.shards / RATE
            if balanced_over != self.in_service:
                balanced_over, connection = self.in_service, self.connect(shard)
            try:
                answers.append(self.ask(connection, agent, "increment", Idempotency_Key=f"call-{len(answers)}"))
            except (Failed, *BROKEN) as error:
                self.failures.append((time.monotonic(), repr(error)))
                connection.close()
                continue
            if answers[-1].value != len(answers):
                self.errors.append(f"{agent} counted {answers[-1].value} after {len(answers)} calls")
                return

    def avoid(self, gateway):
        self.in_service = tuple(name for name in GATEWAYS if name != gateway)


class EdgeDemo:
    def __init__(self, cluster, _options):
        self.cluster, self.times, self.callers = cluster, cluster.times, Callers(cluster)

    def start(self):
        cluster = self.cluster
        cluster.manager()
        for name in GATEWAYS:
            cluster.gateway(name)
        for name in EDGES:
            cluster.executor(name)
        for name in EDGES:
            with contextlib.suppress(TimeoutError), socket.create_connection((host(name), 7471), timeout=0.1):
                raise Failed(f"{name} accepts connections")
        wait_for("every executor to have its shards", lambda: cluster.settled(len(EDGES)), pause=0.3)
        say(f"six executors accept no connection; {', '.join(VIA)} reach the manager only through gateways")
        self.callers.find()

    def run(self, _executors):
        cluster, callers = self.cluster, self.callers
        lives = lambda: [answer["executor"] for answer in cluster.presence().values()]
        first_lives, began = lives(), time.monotonic()
        callers.start()
        callers.await_answers()
        self.kill()
        self.cut_off()
        self.restart_all()
        callers.stop()
        calls, ended = sum(map(len, callers.answers.values())), time.monotonic()
        rate = calls / (ended - began)
        say(f"{calls} calls, {rate:.0f} a second, each counted once")
        if rate < 0.95 * RATE and not self.times.slack:
            raise Failed(f"the callers did not reach {RATE} calls a second")
        lapsed = [name for name in EDGES if "lease lapsed" in cluster.log(name)]
        if (moves := callers.between(began, ended)[1]) or lapsed or lives() != first_lives:
            raise Failed(f"a lease was lost: {moves} shards moved; lapsed: {lapsed}")
        if problems := cluster.missed + callers.failures:
            raise Failed(str(problems[0]))
        say("no lease was lost, and no shard moved")

    @contextlib.contextmanager
    def step(self, what, errors_allowed=False):
        """Checks what callers saw during a change."""
        began, bound = time.monotonic(), BOUND + self.times.slack
        yield
        time.sleep(self.times.pause)
        self.callers.await_answers()
        failures, self.callers.failures = self.callers.failures, []
        longest = self.callers.between(began, time.monotonic())[0]
        last = f", the last after {failures[-1][0] - began:.1f} s" if failures else ""
        say(f"{what}: {len(failures)} errors{last}; longest wait {longest:.1f} s")
        for at, error in failures:
            if not (errors_allowed and began <= at <= began + bound):
                raise Failed(f"a caller saw {error}")
        if longest > bound:
            raise Failed(f"a caller waited for more than {bound:.0f} s")

    def wait_until_held(self, names, by):
        """Waits until the gateway of each of these executors is among `by`."""
        held = lambda: all(holder in by for name, holder in self.cluster.holders().items() if name in names)
        wait_for(f"{', '.join(names)} to be held by one of {by}", held, pause=0.2)

    def kill(self):
        gateway, held = self.cluster.busiest()
        with self.step(f"{gateway} killed with {len(held)} tunnels", errors_allowed=True):
            self.cluster.signal(gateway, signal.SIGKILL)
            self.callers.avoid(gateway)
            self.wait_until_held(EDGES, self.callers.in_service)
        self.cluster.gateway(gateway)
        self.callers.avoid(None)

    def cut_off(self):
        cluster, network = self.cluster, self.cluster.network
        gateway, (mover, *staying) = cluster.busiest()
        others, until = set(GATEWAYS) - {gateway}, time.monotonic() + self.times.cut
        warnings = lambda: cluster.log(gateway).count("reaped this gateway")
        with self.step(f"{gateway} cut off from the manager and reaped"):
            network.drop(gateway, "OUTPUT", "-d", host("manager"))
            network.drop(gateway, "INPUT", "-s", host("manager"))
            self.wait_until_held(staying, [None])
        with self.step(f"{mover} lost its connection to {gateway} and moved", errors_allowed=True):
            run(*cluster.on_host(mover), "ss", "--kill", "--tcp", "dst", host(gateway))
            self.wait_until_held([mover], others)
        with self.step(f"{gateway} came back and claimed {', '.join(staying)}, not {mover}"):
            time.sleep(max(0, until - time.monotonic()))
            earlier = warnings()
            network.heal(gateway, met=any)
            self.wait_until_held(staying, [gateway])
            wait_for("its warning", lambda: warnings() > earlier)
        self.wait_until_held([mover], others)

    def restart_all(self):
        for gateway in GATEWAYS:
            held = list(self.cluster.holders().values()).count(gateway)
            with self.step(f"{gateway} restarted with {held} tunnels"):
                self.callers.avoid(gateway)
                self.callers.await_answers()
                self.cluster.stop(gateway)
                self.wait_until_held(EDGES, self.callers.in_service)
                self.cluster.gateway(gateway)
                self.callers.avoid(None)


if __name__ == "__main__":
    parser = arguments(__doc__)
    parser.add_argument("--short", action="store_true", help="a short cut, and slack for a busy machine")
    parser.set_defaults(shards=24)
    options = parser.parse_args()
    if os.geteuid():
        parser.error("network namespaces need root")
    with high_priority():
        sys.exit(perform(EdgeDemo, EdgeCluster, options))
