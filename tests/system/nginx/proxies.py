"""The proxies that the tests call: a unit, nginx, and the load balancers of deploy/up."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from websockets.sync.client import ClientConnection, connect

from system.nginx.app import LINE, Record
from system.nginx.callers import Caller, Http1Caller, Http2Caller, Protocol, Request
from testbed import calls
from testbed.balancers import Balancer, run_nginx, run_our_haproxy, run_our_nginx
from testbed.clusters.units import Unit, Units
from testbed.paths import PYTHON
from testbed.ports import free_port
from testbed.processes import Child, Group
from testbed.waiting import PATIENCE, wait_for

# The end of a command line of `up`.
APP = ("--key", "query:key", "--", PYTHON, Path(__file__).resolve().with_name("app.py"))

# What makes nginx a usual reverse proxy. All else has its default. differences.md describes this.
USUAL = """
    proxy_http_version 1.1;
    proxy_set_header Upgrade $http_upgrade;
    proxy_set_header Connection $upstream_connection;
    proxy_set_header Host $http_host;
    proxy_set_header X-Forwarded-For $remote_addr;
    proxy_set_header X-Forwarded-Host $http_host;
    proxy_set_header X-Forwarded-Proto $scheme;
"""
NGINX = """
events {{ worker_connections {connections}; }}
http {{
  map $http_upgrade $upstream_connection {{ default ""; websocket upgrade; }}
  server {{
    listen {http1};
    listen {http2} http2;
    {settings}
    location / {{ proxy_pass http://{upstream}; }}
  }}
}}
"""


@dataclass(frozen=True)
class Proxy:
    process: Child
    address: str
    # In cleartext, nginx needs a port of its own for HTTP/2.
    http2_address: str

    def connect(self, protocol: Protocol = Protocol.HTTP_1_1, source: str = "") -> Caller:
        if protocol is Protocol.HTTP_2:
            return Http2Caller(self.http2_address, source)

        return Http1Caller(self.address, protocol, source)

    def open_stream(self, protocol: Protocol = Protocol.HTTP_1_1, query: str = "") -> Caller:
        """A caller that has read the first line of an answer that stays open."""
        caller = self.connect(protocol)
        caller.send(Request(f"/stream?{query}"))
        assert caller.read_head().status == 200
        assert caller.read_part().startswith(LINE)
        return caller

    def open_websocket(self, record: str = "") -> ClientConnection:
        """It sends no pings."""
        headers = {"X-Record": record}
        url = f"ws://{self.address}/socket"
        return connect(url, additional_headers=headers, proxy=None, ping_interval=None, open_timeout=PATIENCE)


@dataclass(frozen=True)
class Application:
    """app.py, called directly."""

    address: str

    def get(self, path: str) -> object:
        return calls.call(self.address, f"GET {path}").value

    def record(self, name: str) -> Record | None:
        found = self.get(f"/record/{name}")
        return Record(**found) if isinstance(found, dict) else None

    def await_record(self, name: str) -> Record:
        return wait_for("the request to reach the application", lambda: self.record(name))

    def await_departure(self, name: str) -> None:
        wait_for("the application to learn that its caller has left", lambda: self.await_record(name).caller_has_left)


@dataclass(frozen=True)
class Pair:
    """nginx and a unit, which both lead to the unit's application."""

    nginx: Proxy
    unit: Proxy
    application: Application
    # Another nginx, which has only its defaults, and leads to the unit.
    nginx_before_unit: Proxy


def proxy_of(unit: Unit) -> Proxy:
    return Proxy(unit, unit.public, unit.public)


def application_of(unit: Unit) -> Application:
    return Application(unit.address("application"))


def beside(units: Units, unit: Unit, connections: int = 512) -> Pair:
    application = application_of(unit.await_ready())
    nginx = start_nginx(units, application.address, USUAL, connections)
    return Pair(nginx, proxy_of(unit), application, start_nginx(units, unit.public))


def start_nginx(group: Group, upstream: str, settings: str = "", connections: int = 512) -> Proxy:
    """Without `settings`, it has nginx's defaults, and so speaks HTTP/1.0 to `upstream`."""
    http1 = f"{group.host('nginx')}:{free_port()}"
    http2 = f"{group.host('nginx')}:{free_port()}"
    text = NGINX.format(connections=connections, http1=http1, http2=http2, settings=settings, upstream=upstream)
    nginx = Balancer(run_nginx(group, text), http1).await_listening()
    return Proxy(nginx.process, http1, http2)


def start_our_nginx(group: Group, units: Sequence[Unit]) -> Proxy:
    nginx = run_our_nginx(group, units)
    return Proxy(nginx.process, nginx.address, nginx.address)


def start_our_haproxy(group: Group, units: Sequence[Unit]) -> Proxy:
    haproxy = run_our_haproxy(group, units)
    return Proxy(haproxy.process, haproxy.address, haproxy.address)
