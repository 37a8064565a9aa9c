"""A proxy beside a unit, as in a service mesh.

It takes the unit's connections to the private ports of other machines. It accepts each one at once, before it knows
whether it can reach the target.
"""

from testbed.clusters.units import CLUSTER_PORT, PARTS, NetworkUnits
from testbed.commands import run
from testbed.processes import Child
from testbed.waiting import wait_for

# How the proxy treats connections to applications. If it cannot connect, it closes them, or answers 503.
MODES = ("tcp", "http")
APPLICATIONS_PORT, OTHERS_PORT = 15002, 15001

# The server 0.0.0.0 stands for the address that the unit has asked for. HAProxy tries to connect four times, so it
# gives up after 40 s if packets are dropped.
HAPROXY = """
global
  user nobody
  nbthread 1
  maxconn 1000
defaults
  timeout connect 10s
  timeout client 1h
  timeout server 1h
listen others
  bind 127.0.0.1:{others_port}
  server original 0.0.0.0
listen applications
  mode {mode}
  bind 127.0.0.1:{applications_port}
  server original 0.0.0.0
"""


def start_sidecar(site: NetworkUnits, machine: str, mode: str) -> None:
    """Starts it on a machine that has none. It ends when that machine is killed."""
    file = site.folder / f"sidecar-{machine}.cfg"
    file.write_text(HAPROXY.format(mode=mode, applications_port=APPLICATIONS_PORT, others_port=OTHERS_PORT))
    proxy = Child(site, f"sidecar-{machine}", [*site.on_host(machine), "/usr/sbin/haproxy", "-db", "-f", file])

    listeners = (*site.on_host(machine), "ss", "-Hltn", f"sport = :{APPLICATIONS_PORT}")
    wait_for(f"the sidecar of {machine}", lambda: proxy.must_run() or run(*listeners))

    # Only root's connections are diverted, so that those of the proxy itself leave the machine.
    divert = ("-t", "nat", "-A", "OUTPUT", "-o", "net0", "-p", "tcp", "-m", "owner", "--uid-owner", 0, "-j", "REDIRECT")
    application_port = CLUSTER_PORT + PARTS.index("application")
    private_ports = f"{CLUSTER_PORT}:{CLUSTER_PORT + len(PARTS) - 1}"
    site.network.rules(machine, "-t", "nat", "-F")
    site.network.rules(machine, *divert, "--dport", application_port, "--to-ports", APPLICATIONS_PORT)
    site.network.rules(machine, *divert, "--dport", private_ports, "--to-ports", OTHERS_PORT)
