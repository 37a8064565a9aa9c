"""Makes an ASGI application join after its start-up code, and leave before its shutdown code.

A server that is asked to stop closes its port at once, but the process must serve its shards until they have moved. So
the stop signal is caught here, and the server learns of it only after the hand-over.
"""

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any

from .._core.errors import LeaseholdError
from .._core.interface import Lifecycle
from .._core.tasks import start_task
from .hypercorn import delaying_shutdown
from .signals import Stop, catching_stop, uvicorn_of
from .types import App, Event, Receive, Scope, Send

log = logging.getLogger("leasehold")

# The modules of the command `daphne`, and of its `manage.py runserver`. Other servers may import the rest of Daphne.
DAPHNE_COMMANDS = ("daphne.cli", "daphne.management.commands.runserver")


def warn_under_daphne() -> None:
    """Daphne calls the application only for a request, and a gateway sends none to a process that has not joined."""
    if any(name in sys.modules for name in DAPHNE_COMMANDS):
        log.warning(
            "ShardMiddleware cannot join under Daphne, which sends no lifespan events; run the application with uvicorn"
        )


class Lifespan:
    """Sits between the server and the application in ASGI's lifespan protocol."""

    def __init__(
        self, executor: Lifecycle, linger: float, on_stop: Callable[[], None], receive: Receive, send: Send
    ) -> None:
        """`on_stop` is called before the server is told to stop, and so before it waits for its connections."""
        self._on_stop = on_stop
        self._executor = executor
        self._linger = linger
        self._server_receive = receive
        self._server_send = send
        # Whether the middleware joins the cluster. It is false if the service has already joined by itself.
        self._joins = False
        self._stop_worker: Callable[[], None] | None = None
        self._exits = AsyncExitStack()
        # The server's start-up event, until the application receives it.
        self._startup: Event | None = None
        # Whether the application has sent any lifespan event.
        self._answered = False
        self._serving = False
        self._failure: str | None = None

    async def run(self, app: App, scope: Scope) -> None:
        self._startup = await self._server_receive()
        async with self._exits:
            try:
                await app(scope, self._receive, self._send)
            except Exception:
                # ASGI reads an exception before the first answer as "this application has no lifespan".
                if self._answered:
                    raise
                log.debug("the application's lifespan ended with an exception", exc_info=True)

            # The application does not speak the lifespan protocol, so play its part.
            if not self._answered:
                self._startup = None
                await self._send({"type": "lifespan.startup.complete"})
                await self._receive()
                await self._send({"type": "lifespan.shutdown.complete"})

    async def _receive(self) -> Event:
        event = self._startup
        self._startup = None
        if event is not None:
            return event

        # After a failed join the server sends no shutdown, but the application must still close what it has opened.
        event = {"type": "lifespan.shutdown"} if self._failure else await self._server_receive()
        try:
            await self._exits.aclose()
        except LeaseholdError as error:
            self._failure = f"leasehold: {error.code}: {error}"
        return event

    async def _send(self, event: Event) -> None:
        self._answered = True
        if event["type"] == "lifespan.startup.complete":
            try:
                await self._begin()
            except Exception as error:  # noqa: BLE001 - the server shows it and ends
                self._failure = f"leasehold cannot join: {getattr(error, 'code', type(error).__name__)}: {error}"
                return
        elif self._failure and event["type"].startswith("lifespan.shutdown."):
            phase = "shutdown" if self._serving else "startup"
            event = {
                "type": f"lifespan.{phase}.failed",
                "message": f"{self._failure}\n{event.get('message', '')}".strip(),
            }
        await self._server_send(event)

    async def _begin(self) -> None:
        """Takes over the stop signals, joins if necessary, and starts the task that waits for a stop."""
        stop = self._exits.enter_context(catching_stop())
        self._stop_worker = self._exits.enter_context(delaying_shutdown(stop.asked))
        server = uvicorn_of(stop.previous.get(signal.SIGTERM))
        if stop.previous and server is None:
            self._exits.enter_context(stop.hiding_from_loop())

        self._joins = not self._executor.in_use
        if self._joins:
            if server is not None and server.should_exit:
                return  # The signal came during the application's start-up code, and the server ends by itself.
            if not await self._join(stop):
                _stop_before_joining(stop)
                return
        elif self._executor.membership.ended:
            await self._executor.wait_until_ended()
            raise LeaseholdError("FAILED", "these shards have left the cluster; end their `async with` first")
        else:
            self._exits.push_async_callback(self._executor.leave)

        self._serving = True
        self._exits.callback(start_task(self._drain_then_stop(stop)).cancel)

    async def _join(self, stop: Stop) -> bool:
        """Joins, and returns whether it has. Joining may take a minute, so a stop signal breaks it off."""
        joining = start_task(self._exits.enter_async_context(self._executor))
        asked = start_task(stop.asked.wait())
        asked.add_done_callback(lambda _: joining.cancel())

        try:
            await joining
        except asyncio.CancelledError:
            if not stop.asked.is_set():
                raise
            return False
        finally:
            asked.cancel()
        return True

    async def _drain_then_stop(self, stop: Stop) -> None:
        """Waits for a stop, hands every shard over, and only then tells the server to stop."""
        failed = False
        try:
            await self._executor.run_until(stop.asked)
            await asyncio.sleep(self._linger)
        except LeaseholdError:
            # The lifespan's shutdown reports the error. If the service has joined by itself, its `async with` raises
            # the error too. Otherwise only the exit code can show the failure.
            failed = self._joins

        self._on_stop()
        handler: Any = stop.previous.get(signal.SIGTERM)
        if (server := uvicorn_of(handler)) is not None and not failed:
            if stop.asked.is_set():
                # Call the handler itself, because libraries and subclasses hook into it.
                handler(signal.SIGTERM, None)
            else:
                server.should_exit = True
            # When uvicorn ends, it raises the signals that it has seen again, which would make the exit code 143.
            getattr(server, "_captured_signals", []).clear()
        elif self._stop_worker is not None and not failed:
            self._stop_worker()
        elif stop.previous:
            stop.pass_on(signal.SIGTERM)


def _stop_before_joining(stop: Stop) -> None:
    """Fails the start-up, except under gunicorn: its master ends when a worker fails to start."""
    server = uvicorn_of(stop.previous.get(signal.SIGTERM))
    if server is None or not os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn/"):
        raise LeaseholdError("FAILED", "the process was stopped")
    server.should_exit = True
