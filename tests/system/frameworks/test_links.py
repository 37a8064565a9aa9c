"""Python's servers, with the page's settings, keep a client on a slow link and lose one that has vanished."""

import contextlib
import os
import shlex
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from system.frameworks.conftest import LOG_TAIL
from system.frameworks.programs import PAGE, in_shell, open_socket, server_command
from testbed import calls, commands
from testbed.balancers import run_our_haproxy, run_our_nginx
from testbed.clusters.units import NetworkUnits, Unit
from testbed.network import inside
from testbed.pages import block
from testbed.stores.postgres import PostgresServer
from testbed.waiting import PATIENCE, poll, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.root]

# The page's times, in seconds.
LEAVES_WITHIN = {"uvicorn": 100, "hypercorn": 100, "granian": 140}
DOCUMENT_BYTES = 3_000_000
SLOW_BYTES_PER_S = 50_000
# The page's `ws_max_size`, and the one that suits app.py.
MAX_SIZE = ("1024 * 1024", "8 * 1024 * 1024")


@pytest.fixture
def machines() -> Iterator[NetworkUnits]:
    names = ("postgres", "nginx", "haproxy", "vanishing", *LEAVES_WITHIN, *(f"slow-{it}" for it in LEAVES_WITHIN))
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, NetworkUnits(folder, names) as units:
        server = PostgresServer(units, "fsync=off")
        server.start()
        units.store = f"postgres://{server.role}@{server.host}:{server.port}/postgres?sslmode=disable"
        yield units
        units.print_logs(LOG_TAIL)


@pytest.fixture
def servers(machines: NetworkUnits) -> list[Unit]:
    """A cluster of one unit for each server."""
    program = "import os, uvicorn\n" + block(PAGE, "uvicorn.run(").replace(*MAX_SIZE)
    units = []
    for name in LEAVES_WITHIN:
        command = f"python -c {shlex.quote(program)}" if name == "uvicorn" else server_command(name)
        flags = ("--name", name, "--store", machines.store, "--set", "cluster.shard_count=4")
        units.append(machines.up(name, *flags, *in_shell(command)).await_ready())
    return units


def users_of(unit: Unit, room: str) -> set[str]:
    return set(calls.call(unit.public, f"GET /rooms/{room}/users").value)


def test_n6_case_115_a_vanished_client_leaves_the_list_and_an_idle_one_stays(
    machines: NetworkUnits, servers: list[Unit]
) -> None:
    # This is the setting that docs/deploy/balancers.md asks for. Each network namespace has its own.
    with inside(machines.network.namespace("nginx")):
        Path("/proc/sys/net/ipv4/tcp_retries2").write_text("7")

    rooms = [(unit, room) for unit in servers for room in ("quiet", "busy")]
    with contextlib.ExitStack() as sockets:
        idle = []
        for unit in servers:
            ways = {
                "unit": unit.public,
                "nginx": run_our_nginx(machines, [unit]).address,
                "haproxy": run_our_haproxy(machines, [unit]).address,
            }
            for way, address in ways.items():
                idle.append(sockets.enter_context(open_socket(address, f"/rooms/quiet/socket?user=idle-{way}")))
                with inside(machines.network.namespace("vanishing")):
                    for room in ("quiet", "busy"):
                        path = f"/rooms/{room}/socket?user=vanished-{way}"
                        sockets.enter_context(open_socket(address, path, close_timeout=0))

        def vanished() -> set[tuple[str, str, str]]:
            return {(unit.name, room, it) for unit, room in rooms for it in users_of(unit, room) if "vanished" in it}

        wait_for("all clients to be listed", lambda: len(vanished()) == len(rooms) * len(ways))
        machines.network.cut("vanishing")
        cut_at = time.monotonic()
        last_seen = {}

        def have_left() -> bool:
            for unit in servers:
                assert calls.succeeds(unit.public, "POST /rooms/busy/news")
            listed = vanished()
            last_seen.update(dict.fromkeys(listed, time.monotonic() - cut_at))
            return not listed

        poll(have_left, 2, max(LEAVES_WITHIN.values()))
        print(*(f"{client}: {seconds:.0f} s" for client, seconds in sorted(last_seen.items())), sep="\n")
        assert vanished() == set()
        assert [client for client, seconds in last_seen.items() if seconds > LEAVES_WITHIN[client[0]]] == []

        for socket in idle:
            socket.send("still here")
            assert socket.recv(PATIENCE) == "still here"


def slow_down(machines: NetworkUnits, name: str) -> None:
    """Limits the link of a machine, in both directions."""
    network = machines.network
    limit = ("root", "tbf", "rate", f"{SLOW_BYTES_PER_S}bps", "burst", "8kb", "latency", "1s")
    for host, device in ((name, "net0"), ("switch", f"port{network.hosts.index(name) + 1}")):
        commands.run("tc", "-n", network.namespace(host), "qdisc", "add", "dev", device, *limit)


def test_n6_case_124_a_large_document_arrives_over_a_slow_link_in_both_directions(
    machines: NetworkUnits, servers: list[Unit]
) -> None:
    document = os.urandom(DOCUMENT_BYTES)
    seconds_each_way = DOCUMENT_BYTES / SLOW_BYTES_PER_S

    def echo(unit: Unit) -> None:
        slow_down(machines, f"slow-{unit.name}")
        with (
            inside(machines.network.namespace(f"slow-{unit.name}")),
            open_socket(unit.public, "/rooms/plan/socket?user=ann", max_size=None) as socket,
        ):
            began = time.monotonic()
            socket.send(document)
            assert socket.recv(4 * seconds_each_way) == document
            assert time.monotonic() - began > 1.9 * seconds_each_way

            socket.send("edit")
            assert socket.recv(PATIENCE) == "edit"

    with ThreadPoolExecutor(len(servers)) as pool:
        list(pool.map(echo, servers))
    assert [unit.name for unit in servers if "do not suit" in unit.output()] == []
