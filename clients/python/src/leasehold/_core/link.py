"""The connection to the holder, which carries the claims and the answers that renew the lease.

`Link` starts the holder unless that is a sidecar, exchanges `hello` with it, and passes each further message to the
`Member`. When the connection breaks, it connects again after a growing pause.
"""

import asyncio
import json
import logging
import os
import socket
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from .channel import Message, encode
from .clock import now
from .errors import InvalidOption, LeaseholdError
from .interface import HolderAddress, SecondConnection
from .member import Member
from .process import HolderProcess
from .release import check_features, check_release
from .tasks import start_task
from .watch.sampler import Sampler

log = logging.getLogger("leasehold")

VERSION = 1
MAX_LINE_BYTES = 8 * 1024 * 1024
MAX_UNSENT_BYTES = 2 * MAX_LINE_BYTES
HELLO_TIMEOUT_S = 10.0
MIN_PAUSE_S = 0.01
MAX_PAUSE_S = 0.25
REJOIN_S = 5.0
# After an error with one of these codes, connecting again does not help.
FINAL_CODES = ("UNSUPPORTED_VERSION", "INVALID_OPTION", "REJECTED", "FAILED")

# The links that run in this process. A forked child must disconnect from all of them.
_links: set["Link"] = set()


def _after_fork() -> None:
    while _links:
        _links.pop().after_fork()


if hasattr(os, "register_at_fork"):  # Windows has no fork, but runs the testkit.
    os.register_at_fork(after_in_child=_after_fork)


class Link:
    """Keeps one member connected to a holder: its own child, or the sidecar at the path `sidecar`."""

    def __init__(
        self,
        member: Member,
        options: dict[str, Any],
        *,
        sidecar: str | None,
        second: SecondConnection | None,
        rename_options: Callable[[str], str],
    ) -> None:
        """`options` go to the holder. `rename_options` puts the service's option names into the holder's errors."""
        self._member = member
        self._options = dict(options)
        self._second = second
        self._rename_options = rename_options
        self._process = None if sidecar else HolderProcess(options.get("identity_file"))
        self._path = self._process.socket if self._process else str(sidecar)
        self._application = uuid.uuid4().hex
        self._join_by = now() + options.get("join_timeout_ms", 60_000) / 1000
        self._sockets: set[socket.socket] = set()
        self._pause = MIN_PAUSE_S
        # The last error that was logged, so that each retry does not log it again.
        self._logged = ""
        self._watching: asyncio.Task[None] | None = None
        self._second_task: asyncio.Task[None] | None = None
        self._sampler: Sampler | None = None

    async def run(self) -> None:
        """Keeps connecting until the membership ends. Raises `LeaseholdError` if connecting again cannot help."""
        _links.add(self)
        member = self._member
        if self._process is not None:
            self._watching = start_task(self._process.kill_when_frozen(self._may_replace_holder))

        while not member.ended and not member.forked:
            try:
                await self._connect()
            except (OSError, EOFError, LeaseholdError) as error:
                if member.ended or member.forked:
                    return
                self._raise_or_log(error)
                await asyncio.sleep(self._pause)
                self._pause = min(2 * self._pause, MAX_PAUSE_S)
            else:
                log.warning("the holder was stopped and has left the cluster; joining again in %g s", REJOIN_S)
                await member.changes.until(lambda: member.leave, REJOIN_S)

            if member.leave and not member.assignments and not member.check_time():
                return

    def _may_replace_holder(self) -> bool:
        """Replacing the holder loses every shard, so a silent holder is replaced only after the lease has ended."""
        member = self._member
        return now() >= member.deadline and not member.ended and not member.forked

    async def close(self) -> None:
        if self._watching is not None:
            self._watching.cancel()
        self._stop_showing()
        _links.discard(self)
        if self._process is not None and not self._is_crashing():
            await self._process.stop()

    def _is_crashing(self) -> bool:
        """Whether a key's `SystemExit` ends a unit's process. The holder must see that end to blame the key."""
        member = self._member
        return member.running_file.shows_exit and member.error is not None and "unit" in self._options

    def after_fork(self) -> None:
        self._member.after_fork()
        self._process = None
        if self._sampler is not None:
            self._sampler.after_fork()
        if self._second is not None:
            self._second.after_fork()

        for number in {connection.fileno() for connection in self._sockets} - {-1}:
            # Point the descriptor at /dev/null. Closing it would free its number, and the inherited transport might
            # then write to another file.
            with open(os.devnull, "rb") as nothing:
                os.dup2(nothing.fileno(), number, inheritable=False)

    def _raise_or_log(self, error: Exception) -> None:
        """Raises if connecting again cannot help. Otherwise it logs `error`, unless that is expected or a repeat."""
        member = self._member
        if isinstance(error, LeaseholdError):
            if error.code in FINAL_CODES:
                raise error
            # Until the process has joined, it retries only a holder that is busy with another application.
            if not member.joined and (error.code != "BUSY" or now() > self._join_by):
                raise error
        elif not member.joined:
            exit_code = self._process.exit_code() if self._process else None
            if exit_code is not None and exit_code > 0 and member.holder is None:
                raise LeaseholdError("FAILED", f"the holder ended with {exit_code} at its start; see its output")
            if now() > self._join_by:
                raise LeaseholdError("UNREACHABLE", f"no holder answered at {self._path} within join_timeout: {error}")

        starting = self._process is not None and isinstance(error, FileNotFoundError | ConnectionRefusedError)
        if not starting and str(error) != self._logged:
            self._logged = str(error)
            log.warning("no connection to the holder at %s; trying again: %s", self._path, error)

    async def _connect(self) -> None:
        """Runs one connection to its end. It returns only if the holder has left the cluster without being asked."""
        self._start_holder()
        with self._new_socket() as connection:
            async with asyncio.timeout(HELLO_TIMEOUT_S):
                await self._member.loop.sock_connect(connection, self._path)
            reader, writer = await asyncio.open_unix_connection(sock=connection, limit=MAX_LINE_BYTES)
            try:
                await self._talk(reader, writer)
            finally:
                self._member.channel.disconnect()
                writer.transport.abort()
                await self._stop_second()

    def _start_second(self, holder: str, hello: Message) -> None:
        """The second connection begins when the holder has joined, and ends with the first."""
        if self._second is not None and self._second_task is None:
            address = HolderAddress(self._path, holder, hello, self._new_socket)
            self._second_task = start_task(self._second.run(address))

    async def _stop_second(self) -> None:
        task = self._second_task
        self._second_task = None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    def _show_what_runs(self) -> None:
        """Opens the file of a new holder, and takes samples for it."""
        file = self._member.running_file
        sampler = Sampler(file)
        try:
            file.open(f"{self._path}.running")
            sampler.start()
        except (OSError, ValueError, RuntimeError) as error:
            log.warning("the log cannot name the code that blocks the event loop: %s", error)
        else:
            self._sampler = sampler

    def _stop_showing(self) -> None:
        if self._sampler is not None:
            self._sampler.stop()
        self._sampler = None
        self._member.running_file.close()

    def _start_holder(self) -> None:
        process = self._process
        if process is None:
            return
        # A holder that failed before its first `hello` is not restarted, so that `_raise_or_log` sees its exit code.
        if self._member.holder is None and (process.exit_code() or 0) > 0:
            return

        try:
            process.keep_running()
        except OSError as error:
            code = "UNREACHABLE" if self._member.joined else "FAILED"
            raise LeaseholdError(code, f"cannot start the holder: {error}")

    @contextmanager
    def _new_socket(self) -> Iterator[socket.socket]:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.setblocking(False)
            self._sockets.add(connection)
            try:
                yield connection
            finally:
                self._sockets.remove(connection)

    async def _talk(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def write(message: Message) -> None:
            if writer.transport.get_write_buffer_size() > MAX_UNSENT_BYTES:
                writer.transport.abort()
            if not writer.is_closing():
                writer.write(encode(message))

        member = self._member
        hello = {"type": "hello", "version": VERSION, "application": self._application}
        if member.shard_count:
            # A key's shard never changes, so a later holder must not join a cluster with another count.
            self._options["shard_count"] = member.shard_count
        about = {"pid": os.getpid(), "has_handler": member.service.has_handler, "running_file": True}
        write(hello | about | {"options": self._options})

        async with asyncio.timeout(HELLO_TIMEOUT_S):
            greeting = await self._read(reader)
            while greeting["type"] != "hello":
                greeting = await self._read(reader)
        check_release(greeting)
        check_features(greeting.get("features", ()), member.service.needed_features())

        if greeting["holder"] != member.holder:
            self._stop_showing()
            if greeting.get("running_file"):
                self._show_what_runs()
        member.connected(greeting, write)

        while True:
            if self._process is not None:
                self._process.heard()
            message = await self._read(reader)
            # Once the process has left, the connection stays open only for looking up the new owners of shards.
            if member.ended and message["type"] == "shards":
                continue
            member.receive(message)

            if message["type"] == "shards":
                self._pause = MIN_PAUSE_S
                self._logged = ""
                if message.get("left") and not member.leave:
                    return
                if message.get("left"):
                    member.end(None)
                elif message.get("shard_count"):
                    self._start_second(greeting["holder"], hello)

    async def _read(self, reader: asyncio.StreamReader) -> Message:
        """Reads the next message. An `error` that answers no request ends the connection, so it is raised."""
        try:
            message = json.loads(await reader.readuntil())
        except asyncio.IncompleteReadError:
            raise EOFError("it closed the connection") from None
        except (ValueError, asyncio.LimitOverrunError) as error:
            raise LeaseholdError("BAD_LINE", f"the holder sent a bad line: {error}") from error

        if not isinstance(message, dict) or "type" not in message:
            raise LeaseholdError("BAD_LINE", "the holder sent a line without a type")
        if message["type"] == "error" and message.get("to") is None:
            code = message["code"]
            text = self._rename_options(message["message"])
            raise InvalidOption(text) if code == "INVALID_OPTION" else LeaseholdError(code, text)
        return message
