"""Each fault of the testbed's network does what its name says. A demo that passes would otherwise prove nothing."""

import contextlib
import socket
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from testbed import calls
from testbed.clusters.units import CLUSTER_PORT, PARTS, NetworkUnits
from testbed.network import inside
from testbed.sidecar import MODES, start_sidecar
from testbed.unsteady import delayed, flapping
from testbed.waiting import PATIENCE, wait_for

pytestmark = pytest.mark.root

CLIENT, SERVER = "client", "server"
PORT = CLUSTER_PORT + PARTS.index("application")
SMALL, LARGE = 100, 4000
# How long a call that must fail is waited for.
IN_VAIN_S = 0.5


class Handler(BaseHTTPRequestHandler):
    """Answers `POST /N` with N bytes."""

    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        size = int(self.path.removeprefix("/"))
        self.send_response(200)
        self.send_header("Content-Length", str(size))
        self.end_headers()
        self.wfile.write(b"x" * size)


class Server(ThreadingHTTPServer):
    def server_bind(self) -> None:
        """Does not look up the machine's name."""
        self.socket.bind(self.server_address)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[NetworkUnits]:
    """Two machines. One runs the server, and the test runs on the other."""
    with NetworkUnits(tmp_path, (CLIENT, SERVER)) as site:
        with inside(site.network.namespace(SERVER)):
            server = Server(("", PORT), Handler)
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        site.shutdowns.callback(server.server_close)
        site.shutdowns.callback(server.shutdown)

        with inside(site.network.namespace(CLIENT)):
            yield site


def is_served(host: str, sent: int = SMALL, received: int = SMALL, within: float = PATIENCE) -> bool:
    connection = calls.connect(f"{host}:{PORT}", timeout=within)
    with contextlib.suppress(*calls.BROKEN), contextlib.closing(connection):
        return calls.call(connection, f"POST /{received}", "x" * sent).text == "x" * received
    return False


def ask(connection: socket.socket) -> None:
    """Makes one round trip on an open connection."""
    connection.sendall(b"POST /0 HTTP/1.1\r\nContent-Length: 0\r\n\r\n")
    assert connection.recv(LARGE).startswith(b"HTTP/1.1 200")


def test_only_large_packets_vanish_in_both_directions(site):
    host = site.host(SERVER)
    with site.network.large_packets_dropped(CLIENT, SERVER, PORT):
        assert is_served(host)
        assert not is_served(host, sent=LARGE, within=IN_VAIN_S)
        assert not is_served(host, received=LARGE, within=IN_VAIN_S)
    assert is_served(host, LARGE, LARGE)


def test_an_open_connection_goes_on_while_new_ones_are_dropped(site):
    host = site.host(SERVER)
    with socket.create_connection((host, PORT), PATIENCE) as connection:
        ask(connection)
        with site.network.new_connections_dropped(CLIENT, SERVER, PORT):
            ask(connection)
            assert not is_served(host, within=IN_VAIN_S)


def test_a_flapping_link_breaks_again_and_again_and_ends_healed(site):
    host = site.host(SERVER)
    with flapping(lambda: site.network.refused(CLIENT, SERVER, PORT), down_s=0.5, up_s=0.5):
        for _ in range(2):
            wait_for("the link to be down", lambda: not is_served(host))
            wait_for("the link to be up", lambda: is_served(host))
        wait_for("the link to be down", lambda: not is_served(host))
    assert is_served(host)


def test_a_slow_link_delays_open_connections_and_handshakes(site):
    address = site.host(SERVER), PORT
    with socket.create_connection(address, PATIENCE) as connection:
        with delayed(site.network, CLIENT, SERVER, round_trip_s=1):
            began = time.monotonic()
            ask(connection)
            assert time.monotonic() - began >= 1

            began = time.monotonic()
            socket.create_connection(address, PATIENCE).close()
            assert time.monotonic() - began >= 1
        ask(connection)


@pytest.mark.parametrize(("sender", "receiver"), [(CLIENT, SERVER), (SERVER, CLIENT)])
def test_a_lossy_link_loses_its_share_of_the_packets(site, sender, receiver):
    with inside(site.network.namespace(sender)):
        sending = socket.socket(type=socket.SOCK_DGRAM)
    with inside(site.network.namespace(receiver)):
        receiving = socket.socket(type=socket.SOCK_DGRAM)

    with sending, receiving:
        receiving.bind((site.host(receiver), PORT))
        receiving.settimeout(PATIENCE)
        sending.connect(receiving.getsockname())
        # The hosts find each other first, because packets that wait for that may be dropped.
        assert is_served(site.host(SERVER))
        with site.network.lossy(CLIENT, SERVER, 0.25):
            for _ in range(200):
                sending.send(b"counted")
        sending.send(b"end")
        arrived = list(iter(lambda: receiving.recv(SMALL), b"end"))

    # The bounds are five standard deviations from 150.
    assert 120 <= len(arrived) <= 180


def test_a_host_answers_only_at_its_present_address(site):
    with site.network.readdressed(SERVER) as new_address:
        assert is_served(new_address)
        assert not is_served(site.host(SERVER), within=IN_VAIN_S)
    assert is_served(site.host(SERVER))


@pytest.mark.parametrize("mode", MODES)
def test_a_sidecar_forwards_and_accepts_connections_that_it_cannot_forward(site, mode):
    host = site.host(SERVER)
    start_sidecar(site, CLIENT, mode)
    assert is_served(host, LARGE, LARGE)

    for port in (CLUSTER_PORT, PORT):
        with site.network.dropped(CLIENT, SERVER, port):
            socket.create_connection((host, port), PATIENCE).close()
    with site.network.dropped(CLIENT, SERVER, PORT):
        assert not is_served(host, within=IN_VAIN_S)
