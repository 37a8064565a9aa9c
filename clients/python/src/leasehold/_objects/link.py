"""The second connection to the holder, which carries the lines about objects.

Objects have a connection of their own, so that no renewal of the lease waits behind a large state. A worker uses the
same kind of connection for its calls.
"""

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import Protocol

from .._core.channel import Message, encode
from .._core.errors import LeaseholdError
from .._core.interface import HolderAddress
from .._core.release import check_release
from .channel import MAX_OPEN_BYTES
from .owner.store import Store
from .values.json import from_json

log = logging.getLogger("leasehold")

MAX_LINE_BYTES = 32 * 1024 * 1024
# If more than this is unsent, assume that the holder has stopped reading. The limit is a multiple of `MAX_OPEN_BYTES`,
# because JSON's escapes can double the size of a state.
MAX_UNSENT_BYTES = 3 * MAX_OPEN_BYTES
READ_BYTES = 256 * 1024
HELLO_TIMEOUT_S = 10.0
# The optional parts of the protocol that this client announces in its `hello`.
ABILITIES = {"runs": True, "operations": True, "peeks": True, "ends_at_commit": True, "stopwatches": True}
MIN_PAUSE_S = 0.01
MAX_PAUSE_S = 0.25


class Receiver(Protocol):
    """The user of a connection: the objects of an executor, or a worker."""

    def connected(self, write: Callable[[bytes], None]) -> None: ...
    def receive(self, message: Message) -> None: ...
    def disconnected(self) -> None: ...


class StoreLink:
    """Implements `interface.SecondConnection`."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._forked = False

    async def run(self, address: HolderAddress) -> None:
        """Runs until it is cancelled, or the membership has ended."""
        pause = MIN_PAUSE_S
        logged = ""
        membership = self._store.membership
        hello = address.hello | {"channel": "objects"} | ABILITIES
        while not membership.ended and not self._forked:
            connection = Connection(self._store, address.path, hello, address.holder)
            try:
                with address.new_socket() as unconnected:
                    await connection.run(unconnected)
            except (OSError, EOFError, LeaseholdError) as error:
                if connection.greeted:
                    pause = MIN_PAUSE_S
                    logged = ""
                else:
                    pause = min(2 * pause, MAX_PAUSE_S)

                # Pause before logging. If the holder has ended, the lease's connection reports that in the meantime.
                await asyncio.sleep(pause)
                if repr(error) != logged and not membership.ended:
                    logged = repr(error)
                    log.warning("no connection for objects to the holder at %s; trying again: %r", address.path, error)

    def after_fork(self) -> None:
        self._forked = True
        self._store.channel.write = None


class Connection(asyncio.BufferedProtocol):
    """One connection. It passes each line on as soon as that is read, with no task between socket and receiver."""

    _transport: asyncio.Transport

    def __init__(self, receiver: Receiver, path: str, hello: Message, holder: str | None = None) -> None:
        """If `holder` is given, the connection fails unless the holder with that id answers."""
        self._receiver = receiver
        self._path = path
        self._hello = hello
        self._holder = holder
        self.greeted = False
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._received = bytearray()
        self._closed: asyncio.Future[Exception] = asyncio.get_running_loop().create_future()

    async def run(self, unconnected: socket.socket) -> None:
        """Connects, and runs until the connection ends. It then raises the cause."""
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(HELLO_TIMEOUT_S):
            await loop.sock_connect(unconnected, self._path)
        self._transport, _ = await loop.create_unix_connection(lambda: self, sock=unconnected)

        try:
            self._write(encode(self._hello))
            await asyncio.wait([self._closed], timeout=HELLO_TIMEOUT_S)
            if not self.greeted:
                self._close(TimeoutError("it did not answer the hello"))
            raise await asyncio.shield(self._closed)
        finally:
            self._close(EOFError("this process closed the connection"))
            self._transport.abort()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self._closed.done():
            return

        received = self._received
        received += self._buffer[:nbytes]
        end = received.rfind(b"\n", len(received) - nbytes)

        try:
            if end >= 0:
                for line in received[:end].decode().split("\n"):
                    self._receive(from_json(line))
                del received[: end + 1]
            if len(received) > MAX_LINE_BYTES:
                raise ValueError("it is too long")
        except LeaseholdError as error:
            self._close(error)
        except (ValueError, KeyError, TypeError) as error:
            self._close(LeaseholdError("BAD_LINE", f"the holder sent a bad line: {type(error).__name__}: {error}"))

    def connection_lost(self, exc: Exception | None) -> None:
        self._close(EOFError(str(exc or "it closed the connection")))

    def _receive(self, message: Message) -> None:
        if message["type"] == "error" and message.get("to") is None:
            raise LeaseholdError(message["code"], message["message"])
        if self.greeted:
            self._receiver.receive(message)
        elif message["type"] == "hello":
            check_release(message)
            if self._holder not in (None, message["holder"]):
                raise LeaseholdError("SHARDING_NOT_READY", "another holder has answered")
            self.greeted = True
            self._receiver.connected(self._write)

    def _write(self, lines: bytes) -> None:
        if self._transport.get_write_buffer_size() > MAX_UNSENT_BYTES:
            self._close(TimeoutError("it does not read"))
        elif not self._transport.is_closing():
            self._transport.write(lines)

    def _close(self, why: Exception) -> None:
        if not self._closed.done():
            self._closed.set_result(why)
            self._receiver.disconnected()
