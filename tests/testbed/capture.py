"""Reads what crosses the link of one of a test's own machines, to find tokens in it."""

import contextlib
import socket
import threading
from collections.abc import Iterator, Mapping

from hpack.huffman import HuffmanEncoder
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH

from testbed.network import Network, inside

ALL_PROTOCOLS = 3
POLL_S = 0.1
# The offsets of the two ports in a TCP packet over IPv4.
SOURCE_PORT, TARGET_PORT = slice(20, 22), slice(22, 24)


def readable(tokens: Mapping[str, str], seen: bytes | bytearray) -> list[str]:
    """The names of the tokens that are in `seen`. HTTP/2 may write a header in its fixed Huffman code."""
    encode = HuffmanEncoder(REQUEST_CODES, REQUEST_CODES_LENGTH).encode

    def is_readable(token: bytes) -> bool:
        return any(it in seen for it in (token, encode(token), encode(b"Bearer " + token)))

    return [name for name, token in tokens.items() if is_readable(token.encode())]


@contextlib.contextmanager
def captured(network: Network, machine: str, ports: range) -> Iterator[bytearray]:
    """Yields a buffer, to which the machine's packets from and to these ports are added."""
    seen = bytearray()
    has_ended = threading.Event()

    def record() -> None:
        while not has_ended.is_set():
            with contextlib.suppress(TimeoutError):
                packet = link.recv(65536)
                if any(int.from_bytes(packet[it]) in ports for it in (SOURCE_PORT, TARGET_PORT)):
                    seen.extend(packet)

    with inside(network.namespace(machine)):
        link = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ALL_PROTOCOLS))
    with link:
        link.bind(("net0", 0))
        link.settimeout(POLL_S)
        recorder = threading.Thread(target=record)
        recorder.start()
        try:
            yield seen
        finally:
            has_ended.set()
            recorder.join()
