"""Links between the hosts of a `Network` that are slow, or that come and go. A thread of the test drives each."""

import collections
import fcntl
import select
import struct
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from io import FileIO
from typing import NamedTuple

from testbed.commands import run
from testbed.network import Network

# From linux/if_tun.h.
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
LARGEST_PACKET = 65535
POLL_S = 0.05


@contextmanager
def in_background(work: Callable[[threading.Event], None]) -> Iterator[None]:
    """Runs `work` beside the block. It must return once its event is set. If it has failed, so does the block."""
    ended = threading.Event()
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(work, ended)
        try:
            yield
        finally:
            ended.set()
        running.result()


def flapping(
    fault: Callable[[], AbstractContextManager[None]], down_s: float, up_s: float
) -> AbstractContextManager[None]:
    """Causes a fault for `down_s` and lifts it for `up_s`, again and again."""

    def flap(ended: threading.Event) -> None:
        # The turns follow the clock, so that the time which it takes to cause the fault does not add up.
        turn_began = time.monotonic()
        while not ended.wait(turn_began - time.monotonic()):
            with fault():
                ended.wait(turn_began + down_s - time.monotonic())
            turn_began += down_s + up_s

    return in_background(flap)


class HeldPacket(NamedTuple):
    due: float
    device: FileIO
    content: bytes


@contextmanager
def diverted(network: Network, host: str, peer: str) -> Iterator[FileIO]:
    """Yields a TUN device that reads the packets of `host` for `peer`. The host receives what is written to it."""
    name = f"slow{network.hosts.index(peer) + 1}"
    namespace = network.namespace(host)

    # Closing the file removes the device and its route.
    with FileIO("/dev/net/tun", "r+") as device:
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
        run("ip", "link", "set", name, "netns", namespace)
        run("ip", "-n", namespace, "link", "set", name, "up")
        run("ip", "-n", namespace, "route", "add", network.address(peer), "dev", name, "src", network.address(host))
        yield device


@contextmanager
def delayed(network: Network, one: str, other: str, round_trip_s: float) -> Iterator[None]:
    """Delays each packet between two hosts, also those of handshakes and of open connections.

    `tc netem` would do the same, but the kernels of small virtual machines lack it.
    """
    with diverted(network, one, other) as near, diverted(network, other, one) as far:
        opposite = {near: far, far: near}

        def relay(ended: threading.Event) -> None:
            held: collections.deque[HeldPacket] = collections.deque()
            while not ended.is_set():
                pause = max(0, held[0].due - time.monotonic()) if held else POLL_S
                for device in select.select([near, far], [], [], pause)[0]:
                    due = time.monotonic() + round_trip_s / 2
                    held.append(HeldPacket(due, opposite[device], device.read(LARGEST_PACKET)))

                while held and held[0].due <= time.monotonic():
                    packet = held.popleft()
                    packet.device.write(packet.content)

        with in_background(relay):
            yield
