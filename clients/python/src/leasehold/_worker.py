"""A worker: a process that holds no shards, and calls objects.

A worker starts a holder of its own, which takes its calls and reads to the owners of the objects. A worker has no lease
to renew. A `Session` is that holder with its connection, and belongs to one process and one event loop.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import threading
import uuid
from collections.abc import Callable, Iterable
from contextvars import Context
from typing import Any, NoReturn, Self, Unpack

from ._core.channel import Message, encode
from ._core.clock import now
from ._core.errors import InvalidOption, LeaseholdError
from ._core.link import FINAL_CODES, VERSION
from ._core.process import STOP_S, HolderProcess
from ._core.tasks import start_task
from ._objects.caller.requests import DEFAULT_TIMEOUT_S, Requests
from ._objects.channel import StoreChannel
from ._objects.definitions.kind import Kind, checked_kinds
from ._objects.link import Connection
from ._objects.pacer import Pacer
from ._options import PACKAGE_OPTIONS, Addresses, WorkerOptions, for_worker, in_our_names

log = logging.getLogger("leasehold")

CONNECT_TIMEOUT_S = 30.0
PAUSE_S = 0.02
# A worker's holder sends nothing unless it is asked, so silence alone does not show that it is frozen. The worker
# therefore sends this invalid read every PROBE_S. A working holder refuses it at once.
PROBE_LINE = 0
PROBE_S = 1.0
PROBE = encode({"type": "read", "line": PROBE_LINE})


def connect(
    managers: Addresses | None = None, *, kinds: Iterable[Kind[Any]], **options: Unpack[WorkerOptions]
) -> Worker:
    """Checks the options, and returns a worker: a process that calls and reads objects, and holds no shards.

    Use it in an `async with`, or in a plain `with` for blocking calls. Raises `InvalidOption`.

    Args:
        managers: Each as `host:port`, in a list or separated by commas. Without it and the option `via`, it uses
            the cluster of the `shard-manager up` or `dev run` that has started the process.
        kinds: The kinds whose methods it calls.
        **options: See [`WorkerOptions`][leasehold.WorkerOptions]. With `managers` or `via`, give `store` or
            `secret_file`.
    """
    return Worker(for_worker({"managers": managers, **options}), checked_kinds(kinds))


class Session:
    """A worker's holder in one process, on one event loop. Implements `requests.Place` and `link.Receiver`."""

    def __init__(self, options: dict[str, Any]) -> None:
        self.loop = asyncio.get_running_loop()
        self.pid = os.getpid()
        self._thread = threading.get_ident()
        self.ended = False
        self._hello = {
            "type": "hello",
            "version": VERSION,
            "application": uuid.uuid4().hex,
            "channel": "calls",
            "pid": self.pid,
            "options": {name: value for name, value in options.items() if name not in PACKAGE_OPTIONS},
        }
        self._channel = StoreChannel(DEFAULT_TIMEOUT_S, lambda _: False, lambda: self.ended)
        self.requests = Requests(self, self._channel, Pacer())
        self._process = HolderProcess()
        self._greeted: asyncio.Future[None] = self.loop.create_future()

        watching = self._process.kill_when_frozen(lambda: self.pid == os.getpid())
        self._tasks = [start_task(work, context=Context()) for work in (self._run(), self._probe(), watching)]

    async def wait_until_connected(self) -> None:
        try:
            await self._greeted
        except BaseException:
            await self.close()
            raise

    async def _run(self) -> None:
        """Keeps the holder running and connected. It gives up only before the first connection has been made."""
        give_up = now() + CONNECT_TIMEOUT_S
        logged = ""
        while not self._greeted.cancelled():
            try:
                self._process.keep_running()
                with socket.socket(socket.AF_UNIX) as unconnected:
                    unconnected.setblocking(False)
                    await Connection(self, self._process.socket, self._hello).run(unconnected)
            except (OSError, EOFError, LeaseholdError) as error:
                if isinstance(error, LeaseholdError):
                    self._process.heard()

                is_final = isinstance(error, LeaseholdError) and error.code in FINAL_CODES
                if not self._greeted.done() and (is_final or now() > give_up):
                    self._greeted.set_exception(_refusal(error))
                    return

                if self._greeted.done() and repr(error) != logged:
                    logged = repr(error)
                    log.warning("no connection to the worker's holder; trying again: %r", error)
                await asyncio.sleep(PAUSE_S)

    async def _probe(self) -> None:
        while not self.ended:
            await asyncio.sleep(PROBE_S)
            if self._channel.write is not None:
                self._channel.write(PROBE)

    async def close(self) -> None:
        self.ended = True
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)
        await self._process.stop()

    def connected(self, write: Callable[[bytes], None]) -> None:
        self._process.heard()
        self._channel.connect(write)
        if not self._greeted.done():
            self._greeted.set_result(None)

    def receive(self, message: Message) -> None:
        self._process.heard()
        if message.get("to", PROBE_LINE) != PROBE_LINE:
            self._channel.answer(message)

    def disconnected(self) -> None:
        self._channel.disconnect()

    def why_unusable(self) -> str | None:
        return "the worker is closed" if self.ended else None

    def is_loop_thread(self) -> bool:
        return threading.get_ident() == self._thread and self.loop.is_running()


def _refusal(error: Exception) -> LeaseholdError:
    if not isinstance(error, LeaseholdError):
        return LeaseholdError("UNREACHABLE", f"the worker's holder did not answer: {error!r}")
    message = in_our_names(error.message)
    return InvalidOption(message) if error.code == "INVALID_OPTION" else LeaseholdError(error.code, message)


class Worker:
    """What `connect` returns. Its kinds can be called while it is open.

    In an `async with`, the worker uses the running event loop. In a plain `with`, or after `start`, it runs its own
    event loop in a thread. A forked child starts a new loop and thread at its first call.
    """

    def __init__(self, options: dict[str, Any], kinds: list[Kind[Any]]) -> None:
        self._options = options
        self._kinds = kinds
        self._session: Session | None = None
        self._thread: threading.Thread | None = None
        # A lock that was held at a fork stays held in the child, so each process has its own.
        self._locks: dict[int, threading.Lock] = {}

    async def __aenter__(self) -> Self:
        self._check_closed()
        await self._open()
        return self

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        session = self._session
        self._session = None
        if session is not None and session.pid == os.getpid():
            await session.close()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        self.close()

    def start(self) -> Self:
        """Opens it until `close`, or until the process ends. That suits Flask and task queues."""
        self._check_closed()
        self._start_thread()
        return self

    def close(self) -> None:
        """Ends what `start` began."""
        session = self._session
        thread = self._thread
        self._session = None
        self._thread = None
        if session is not None and thread is not None and session.pid == os.getpid():
            try:
                asyncio.run_coroutine_threadsafe(session.close(), session.loop).result(3 * STOP_S)
            finally:
                session.loop.call_soon_threadsafe(session.loop.stop)
                thread.join(STOP_S)

    def _check_closed(self) -> None:
        if self._session is not None:
            raise RuntimeError("this worker is open already")

    async def _open(self) -> None:
        session = Session(self._options)
        await session.wait_until_connected()
        self._session = session
        for kind in self._kinds:
            kind._runtime = WorkerBinding(self)

    def _start_thread(self) -> None:
        def run() -> None:
            try:
                loop.run_forever()
            finally:
                loop.close()

        loop = asyncio.new_event_loop()
        thread = threading.Thread(target=run, name="leasehold-worker", daemon=True)
        thread.start()

        try:
            asyncio.run_coroutine_threadsafe(self._open(), loop).result(2 * CONNECT_TIMEOUT_S)
        except BaseException:
            loop.call_soon_threadsafe(loop.stop)
            raise
        self._thread = thread

    def _requests(self) -> Requests:
        """The requests of this process's session. In a forked child, the first call starts a new session."""
        if self._session is not None and self._session.pid != (pid := os.getpid()):
            with self._locks.setdefault(pid, threading.Lock()):
                if self._session.pid != pid:
                    _inherited.append(self._session)
                    self._start_thread()
        if self._session is None:
            raise InvalidOption("the worker that got this kind is closed; list the kind in `kinds` of an open one")
        return self._session.requests


# The sessions that a forked child has inherited. They are kept here, because garbage-collecting one would close sockets
# through the event loop that both processes share.
_inherited: list[Session] = []


class WorkerBinding:
    """Implements `requests.Binding`."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker

    @property
    def requests(self) -> Requests:
        return self._worker._requests()

    @property
    def store(self) -> NoReturn:
        raise InvalidOption("a worker holds no shards; call a method, or read the object with `at`")

    def add_task(self, task: object) -> None:
        """A worker runs no tasks."""
