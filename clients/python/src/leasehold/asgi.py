"""ASGI middleware: it joins at start-up, enters the shard of each request, and drains before the server closes."""

import asyncio
import logging
import signal
from collections.abc import Awaitable, Callable, MutableMapping
from contextlib import AsyncExitStack, suppress
from typing import Any
from urllib.parse import quote, unquote

from ._errors import LeaseholdError
from ._lease import Lease
from ._not_mine import NotMine
from ._shards import Shards
from ._signals import Stop, catching_stop

log = logging.getLogger("leasehold")

__all__ = ["ShardMiddleware", "key_from_header", "key_from_path"]

Scope = MutableMapping[str, Any]
Event = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Event]]
Send = Callable[[Event], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]
KeyFunction = Callable[[Scope], str | None]

SERVICE_RESTART, TRY_AGAIN_LATER = 1012, 1013


def key_from_header(name: str = "Leasehold-Key") -> KeyFunction:
    """Takes the key from a header, in percent-encoded UTF-8."""
    wanted = name.lower().encode()

    def key(scope: Scope) -> str | None:
        return next((unquote(value, errors="strict") for found, value in scope["headers"] if found == wanted), None)

    return key


def key_from_path(pattern: str) -> KeyFunction:
    """Takes the key from one segment of paths that begin as `pattern` does, such as `/rooms/{key}`."""
    wanted = pattern.rstrip("/").split("/")
    if wanted[0] or wanted.count("{key}") != 1:
        raise ValueError(f"pattern must be a path with one segment {{key}}, such as /rooms/{{key}}, not {pattern!r}")
    index = wanted.index("{key}")

    def key(scope: Scope) -> str | None:
        # In the raw path, a slash within the key is still encoded.
        path = scope.get("raw_path") or quote(scope["path"]).encode()
        found = path.split(b"/")[: len(wanted)]
        if len(found) < len(wanted) or any(
            unquote(found[at]) != wanted[at] for at in range(len(wanted)) if at != index
        ):
            return None
        return unquote(found[index], errors="strict") or None

    return key


class ShardMiddleware:
    """Add it with `app.add_middleware(ShardMiddleware, shards=leasehold.join(...))`.

    It joins after your own start-up code, and leaves before your shutdown code. On SIGTERM or SIGINT it hands every shard
    over, redirects for `linger` seconds, and only then lets the server stop. `NotMine` becomes its HTTP response.

    If `key` returns a key for a request, its shard is entered with `patience` until the response has ended, and the entry
    is `request.state.entry`. Such a WebSocket is closed with code 1012 when a hand-over begins or the shard is lost.
    """

    def __init__(
        self, app: App, shards: Shards[Any], key: KeyFunction | None = None, patience: float = 2, linger: float = 1
    ) -> None:
        self._app, self._shards, self._key, self._patience, self._linger = app, shards, key, patience, linger

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await _Lifespan(self._shards, self._linger, receive, send).run(self._app, scope)
            return
        reply = _Reply(scope, send)
        try:
            key = self._key(scope) if self._key else None
        except UnicodeDecodeError:
            await reply.refuse(400, {"content-type": "text/plain"}, b"the key is not percent-encoded UTF-8\n")
            return
        try:
            await (self._app(scope, receive, reply.send) if key is None else self._enter(key, scope, receive, reply))
        except NotMine as refusal:
            if reply.begun and scope["type"] == "http":
                raise
            await reply.refuse(refusal.status, refusal.headers, refusal.body)

    async def _enter(self, key: str, scope: Scope, receive: Receive, reply: "_Reply") -> None:
        async with self._shards.enter(key, self._patience) as entry:
            scope = {**scope, "state": {**scope.get("state", {}), "entry": entry}}
            if scope["type"] == "http":
                await self._app(scope, receive, reply.send)
                return
            closing = asyncio.create_task(reply.close_when_ending(entry.lease))
            try:
                with suppress(_SocketClosed):
                    await self._app(scope, receive, reply.send)
            finally:
                closing.cancel()


class _SocketClosed(OSError):
    """ASGI asks for an `OSError` when an application sends on a closed connection."""


class _Reply:
    """Passes on what the application sends, and knows how far it has come."""

    def __init__(self, scope: Scope, send: Send) -> None:
        self._scope, self._send = scope, send
        self.begun = self._closed = False
        self._accepted = asyncio.Event() if scope["type"] == "websocket" else None

    async def send(self, event: Event) -> None:
        closes = event["type"] == "websocket.close"
        if self._closed:
            if closes:
                return
            raise _SocketClosed("the WebSocket is closed")
        self.begun, self._closed = True, closes
        await self._send(event)
        if self._accepted is not None and event["type"] == "websocket.accept":
            self._accepted.set()

    async def refuse(self, status: int, headers: dict[str, str], body: bytes) -> None:
        prefix = "websocket." if self._scope["type"] == "websocket" else ""
        if prefix and (self.begun or "websocket.http.response" not in self._scope.get("extensions", {})):
            await self.send({"type": "websocket.close", "code": TRY_AGAIN_LATER})
            return
        fields = [(name.encode(), value.encode()) for name, value in headers.items()]
        fields.append((b"content-length", b"%d" % len(body)))
        await self.send({"type": f"{prefix}http.response.start", "status": status, "headers": fields})
        await self.send({"type": f"{prefix}http.response.body", "body": body})

    async def close_when_ending(self, lease: Lease) -> None:
        assert self._accepted is not None
        await self._accepted.wait()
        await lease.ending()
        with suppress(OSError):  # The client has gone already.
            await self.send({"type": "websocket.close", "code": SERVICE_RESTART, "reason": "the shard is moving"})


class _Lifespan:
    """Puts the membership between the application's start-up and its shutdown."""

    def __init__(self, shards: Shards[Any], linger: float, receive: Receive, send: Send) -> None:
        self._shards, self._linger, self._server_receive, self._server_send = shards, linger, receive, send
        self._membership = AsyncExitStack()
        self._startup: Event | None = None
        self._answered = self._serving = False
        self._failure: str | None = None

    async def run(self, app: App, scope: Scope) -> None:
        self._startup = await self._server_receive()
        async with self._membership:
            try:
                await app(scope, self._receive, self._send)
            except Exception:
                # ASGI reads an exception before the first answer as "this application has no lifespan".
                if self._answered:
                    raise
                log.debug("the application's lifespan ended with an exception", exc_info=True)
            if not self._answered:
                self._startup = None
                await self._send({"type": "lifespan.startup.complete"})
                await self._receive()
                await self._send({"type": "lifespan.shutdown.complete"})

    async def _receive(self) -> Event:
        event, self._startup = self._startup, None
        if event is not None:
            return event
        # After a failed join the server sends no shutdown, but the application must still close what it has opened.
        event = {"type": "lifespan.shutdown"} if self._failure else await self._server_receive()
        try:
            await self._membership.aclose()
        except LeaseholdError as error:
            self._failure = f"leasehold: {error.code}: {error}"
        return event

    async def _send(self, event: Event) -> None:
        self._answered = True
        if event["type"] == "lifespan.startup.complete":
            try:
                await self._join()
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

    async def _join(self) -> None:
        stop = self._membership.enter_context(catching_stop())
        joining = asyncio.create_task(self._membership.enter_async_context(self._shards))
        asked = asyncio.create_task(stop.asked.wait())
        asked.add_done_callback(lambda _: joining.cancel())
        try:
            await joining
        except asyncio.CancelledError:
            if not stop.asked.is_set():
                raise
            raise LeaseholdError("FAILED", "the process was stopped") from None
        finally:
            asked.cancel()
        self._serving = True
        self._membership.callback(asyncio.create_task(self._drain_then_stop(stop)).cancel)

    async def _drain_then_stop(self, stop: Stop) -> None:
        try:
            await self._shards._run_until(stop.asked)
        except LeaseholdError:
            # The shutdown reports the error. The signal makes the exit code say so too.
            if stop.previous:
                stop.pass_on(signal.SIGTERM)
            return
        await asyncio.sleep(self._linger)
        # Uvicorn raises a signal that it has seen again at its end, so its exit code would be 143.
        server = getattr(stop.previous.get(signal.SIGTERM), "__self__", None)
        if server is not None and hasattr(server, "should_exit"):
            server.should_exit = True
        elif stop.previous:
            stop.pass_on(signal.SIGTERM)
