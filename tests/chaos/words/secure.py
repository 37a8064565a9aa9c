"""Switch on mutual TLS and all tokens in a running cluster, then replace every certificate and token, all under load.

The cluster is that of `standbys.py`, and the steps are those of `docs/deploy/security.md`. Exit code 0: all counts were
exact, no caller saw an error, no lease lapsed, no member was refused, and old or missing credentials were refused at
the end.
"""

import json
import signal
import ssl
import sys

from chaos.words.standbys import EXECUTORS, UNNOTICED, HaDemo
from testbed.calls import connect
from testbed.checks import Failed, say
from testbed.clusters.standbys import MANAGERS, RESTARTED, HaCluster
from testbed.commands import run
from testbed.ports import free_port
from testbed.priority import raise_priority
from testbed.waiting import wait_for
from testbed.workloads.probes import Probes
from testbed.workloads.story import main

GATEWAYS = ("gateway-1", "gateway-2")
SERVERS = (*MANAGERS, *EXECUTORS, *GATEWAYS)
EVERYBODY = (*SERVERS, "load")  # commands and probes share the load's credentials
TOKEN_KEYS = {"join": "cluster.join_token_file", "admin": "admin.token_file", "caller": "route.token_file"}


def tokens_of(name):
    """The kinds of token that a process has."""
    more = {"manager": ["admin"], "executor": [], "gateway": ["caller"], "load": ["admin", "caller"]}
    return ["join", *more[name.partition("-")[0]]]


class SecureCluster(HaCluster):
    """Each process has its credentials in a folder of its own, copied from the folders `old` and `new`."""

    def __init__(self, options, folder):
        super().__init__(options, folder)
        self.modes = dict.fromkeys(EVERYBODY, "plain")  # then "transition", then "strict"
        self.gateway_ports = {name: free_port() for name in GATEWAYS}
        self.context = None

    def make_credentials(self, generation):
        commands = [["tls", "ca", "--dir", generation]]
        commands += [["tls", "cert", name, "127.0.0.1", "--dir", generation] for name in EVERYBODY]
        commands += [["token", f"{generation}/{kind}"] for kind in TOKEN_KEYS]
        for command in commands:
            run(self.bin / "shard-manager", *command, cwd=self.folder)

    def install(self, name, *generations):
        """Lets a process accept these generations and present the first."""
        (self.folder / name).mkdir(exist_ok=True)
        files = dict.fromkeys(("ca.pem", *tokens_of(name)), generations)
        files |= dict.fromkeys((f"{name}.pem", f"{name}.key"), generations[:1])
        for file, sources in files.items():
            temporary = self.folder / name / "next"
            temporary.touch(0o600)
            temporary.write_text("".join((self.folder / source / file).read_text() for source in sources))
            temporary.replace(self.folder / name / file)
        if name == "load":
            self.context = self.client_context("load")

    def client_context(self, folder):
        """Trusts what the load trusts, and shows the client certificate in `folder`, if any."""
        context = ssl.create_default_context(cafile=self.folder / "load/ca.pem")
        if folder:
            context.load_cert_chain(self.folder / folder / "load.pem", self.folder / folder / "load.key")
        return context

    def caller_token(self, folder):
        return (self.folder / folder / "caller").read_text().split()[0]

    def flags(self, name):
        if self.modes[name] == "plain":
            return []
        settings = [f"tls.cert_file={name}/{name}.pem", f"tls.key_file={name}/{name}.key", f"tls.ca_file={name}/ca.pem"]
        settings += ["tls.client_auth=required", f"security.transition={json.dumps(self.modes[name] == 'transition')}"]
        settings += [f"{TOKEN_KEYS[kind]}={name}/{kind}" for kind in tokens_of(name)]
        return [f"--set={setting}" for setting in settings]

    def spawn(self, name, binary, *args, **more):
        shows_reloads = ["--log", "info"] if name == "load" else []
        return super().spawn(name, binary, *args, *shows_reloads, *self.flags(name), **more)

    def command_flags(self):
        return self.flags("load")

    def tls(self):
        return None if self.modes["load"] == "plain" else self.context

    def gateway(self, name):
        super().gateway(name, self.gateway_ports[name])

    def insecure_callers(self):
        """The connected callers that `status` lists. None unless every server has answered."""
        gateways = ",".join(self.gateways.values())
        status = self.report("status", "--gateway", gateways) or {}
        findings = [each for each in status.get("security", []) if each["transition"]]
        if len(findings) != len(SERVERS):
            return None
        callers = ((each["process"], caller) for each in findings for caller in each["insecure_callers"])
        return [f"{caller['route']} at {process}" for process, caller in callers if caller["connected"]]


class BalancedConnection:
    """Stands in for a load balancer. It avoids a gateway that is being restarted, and never repeats a request."""

    def __init__(self, probes, shard):
        self.probes, self.shard, self.target, self.connection = probes, shard, None, None

    def request(self, method, path, headers):
        cluster, gateways = self.probes.cluster, self.probes.in_service
        target = address, context = cluster.http[gateways[self.shard % len(gateways)]], cluster.tls()
        if target != self.target:
            if self.connection:
                self.connection.close()
            self.target, self.connection = target, connect(address, context)
        if context:
            headers["Authorization"] = f"Bearer {cluster.caller_token('load')}"
        self.connection.request(method, path, headers=headers)

    def getresponse(self):
        return self.connection.getresponse()


class BalancedProbes(Probes):
    in_service = GATEWAYS

    def connect(self, shard):
        return BalancedConnection(self, shard)

    def probe(self, shard: int, agent: str) -> None:
        # All probes make their TLS handshakes at once. Their own wait for a core would count as a gap in the service.
        raise_priority()
        super().probe(shard, agent)


class SecureDemo(HaDemo):
    def __init__(self, cluster, options):
        super().__init__(cluster, options)
        self.probes = BalancedProbes(cluster)

    def tell(self):
        for generation in ("old", "new"):
            self.cluster.make_credentials(generation)
        for name in EVERYBODY:
            self.cluster.install(name, "old")
        moves = 2 * -(-self.cluster.shards // len(EXECUTORS)) * len(EXECUTORS)
        self.during("restart each with TLS and tokens", lambda: self.roll("transition"), 5, moves, RESTARTED)
        self.during("give the callers credentials", self.secure_callers, 5, 0, UNNOTICED)
        self.during("restart each without the transition", lambda: self.roll("strict"), 5, moves, RESTARTED)
        self.during("accept a new authority and new tokens", lambda: self.rotate("old", "new"), 5, 0, UNNOTICED)
        self.during("present new certificates and tokens", lambda: self.rotate("new", "old"), 5, 0, UNNOTICED)
        self.during("remove the old authority and tokens", lambda: self.rotate("new"), 5, 0, UNNOTICED)
        self.during("change leader, so that members reconnect", self.resign, 5, 0, UNNOTICED)
        self.check_logs()
        self.check_refusals()

    def roll(self, mode):
        """Restarts every server. The order makes each kind of process dial peers that are not yet restarted."""
        self.cluster.modes.update(dict.fromkeys(SERVERS, mode))
        self.restart_gateway(GATEWAYS[0])
        self.roll_executors(EXECUTORS[:2])
        for name in MANAGERS:
            self.cluster.reaped += self.cluster.note_reaped()
            self.cluster.stop(name)
            self.cluster.manager(name)
            wait_for("a leader", self.cluster.leader)
        self.roll_executors(EXECUTORS[2:])
        self.restart_gateway(GATEWAYS[1])

    def restart_gateway(self, name):
        self.probes.in_service = tuple(other for other in GATEWAYS if other != name)
        self.probes.await_answers()
        self.cluster.stop(name)
        self.cluster.gateway(name)
        self.probes.in_service = GATEWAYS

    def secure_callers(self):
        self.cluster.modes["load"] = "strict"
        say(f"status lists plain callers: {', '.join(wait_for('the load to be listed', self.cluster.insecure_callers))}")
        self.cluster.signal("load", signal.SIGINT)
        self.load.end((0, 75))
        self.load.start(repeat=1_000_000)
        wait_for("status to list no connected caller", lambda: self.cluster.insecure_callers() == [], pause=0.2)

    def rotate(self, *generations):
        """Changes the files of one process at a time. Nothing is restarted."""
        for name in EVERYBODY:
            self.reinstall(name, *generations)

    def reinstall(self, name, *generations):
        log = self.cluster.processes[name].log
        reloads = lambda: log.read_text().count("credentials reloaded")
        expected = reloads() + 1 + len(tokens_of(name))
        self.cluster.install(name, *generations)
        wait_for(f"{name} to reload its credentials", lambda: reloads() >= expected)

    def check_logs(self):
        if reaped := self.cluster.reaped + self.cluster.note_reaped():
            raise Failed(f"{reaped} executors were reaped")
        for log in self.cluster.folder.glob("*.log"):
            for bad in ("lease lapsed", "credentials refused"):
                if bad in log.read_text():
                    raise Failed(f"{log} says: {bad}")
        say("no lease lapsed, and nobody was refused")

    def check_refusals(self):
        cluster = self.cluster
        for who, context, token, expected in (
            ("without TLS", None, "new", "TLS_REQUIRED"),
            ("without a certificate", cluster.client_context(None), "new", "CLIENT_CERTIFICATE_REQUIRED"),
            ("with the old certificate", cluster.client_context("old"), "new", "a failed handshake"),
            ("with the old token", cluster.client_context("new"), "old", "BAD_CALLER_TOKEN"),
        ):
            connection = connect(cluster.http[GATEWAYS[0]], context)
            try:
                headers = {"Authorization": f"Bearer {cluster.caller_token(token)}"}
                connection.request("POST", "/v1/agents/counter/stranger/get", headers=headers)
                answer = connection.getresponse().read().decode()
            except (ssl.SSLError, ConnectionResetError, BrokenPipeError):
                answer = "a failed handshake"
            if expected not in answer:
                raise Failed(f"a caller {who} got {answer} instead of {expected}")
            say(f"a caller {who} gets {expected}")


if __name__ == "__main__":
    sys.exit(main(SecureDemo, SecureCluster, __doc__))
