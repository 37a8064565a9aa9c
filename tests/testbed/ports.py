"""Ports on loopback."""

import contextlib
import os
import random
import socket

from testbed.checks import Failed

# Below those that the kernel hands out, and above those of tests/harness.
ALL_PORTS = range(20000, 32000)
# Each worker of pytest has a share of its own.
SHARE = len(ALL_PORTS) // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
PORTS = ALL_PORTS[SHARE * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:]) % len(ALL_PORTS) :][:SHARE]
TRIES = 100

_given: set[int] = set()


def free_port(count: int = 1) -> int:
    """A free port that this process has not given out before. Nobody gets it by chance while its owner is down.

    With a `count`, it is the first of so many in a row.
    """
    for first in random.sample(range(PORTS.start, PORTS.stop - count + 1), TRIES):
        if _given.isdisjoint(ports := range(first, first + count)):
            with contextlib.suppress(OSError):
                for port in ports:
                    socket.create_server(("127.0.0.1", port)).close()
                _given.update(ports)
                return first
    raise Failed(f"no free port in {PORTS}")


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"


def unused_address() -> tuple[socket.socket, str]:
    """An address that refuses connections for as long as the socket is open."""
    reserved = socket.socket()
    reserved.bind(("127.0.0.1", 0))
    return reserved, f"127.0.0.1:{reserved.getsockname()[1]}"
