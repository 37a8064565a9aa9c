"""ASGI middleware: it joins at start-up, enters the shard of each request, and drains before the server closes."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.parse import quote, unquote

from ._errors import LeaseOver
from ._lease import Lease
from ._lifespan import App, Event, Lifespan, Receive, Scope, Send
from ._not_mine import NotMine
from ._shards import Shards

__all__ = ["ShardMiddleware", "key_from_header", "key_from_path"]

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

    It joins after your own start-up code, unless `shards` have joined already, and leaves before your shutdown code.
    On SIGTERM or SIGINT it hands every shard over, redirects for `linger` seconds, and only then lets the server stop.
    `NotMine` becomes its HTTP response.

    If `key` returns a key for a request, its shard is entered with `patience` until the response has ended, and the
    entry is `request.state.entry`. Such a WebSocket is closed with code 1012 at a hand-over or a loss, and
    server-sent events end then. Any other streamed response is cut when the lease is over.
    """

    def __init__(
        self, app: App, shards: Shards[Any], key: KeyFunction | None = None, patience: float = 2, linger: float = 1
    ) -> None:
        self._app, self._shards, self._key, self._patience, self._linger = app, shards, key, patience, linger

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await Lifespan(self._shards, self._linger, receive, send).run(self._app, scope)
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
            scope["state"] = {**scope.get("state", {}), "entry": entry}
            if scope["type"] == "http":
                await self._respond(entry.lease, scope, receive, reply)
                return
            closing = asyncio.create_task(reply.close_when_ending(entry.lease))
            try:
                with suppress(_SocketClosed):
                    await self._app(scope, receive, reply.send)
            finally:
                closing.cancel()

    async def _respond(self, lease: Lease, scope: Scope, receive: Receive, reply: "_Reply") -> None:
        """Server-sent events end at a hand-over, and their client connects again. No stream outlasts the lease."""
        limit, is_events = asyncio.timeout(None), False
        cutting: asyncio.Task[None] | None = None

        async def cut() -> None:
            await (lease.ending() if is_events else lease.over())
            limit.reschedule(0)

        async def send(event: Event) -> None:
            nonlocal is_events, cutting
            if event["type"] == "http.response.start":
                is_events = dict(event.get("headers", ())).get(b"content-type", b"").startswith(b"text/event-stream")
            if cutting is None and (is_events or event.get("more_body")):
                cutting = asyncio.create_task(cut())
            await reply.send(event)

        try:
            async with limit:
                await self._app(scope, receive, send)
        except TimeoutError:
            if not limit.expired():
                raise
            if not is_events:
                raise LeaseOver(await lease.over()) from None
            await reply.send({"type": "http.response.body"})
        finally:
            if cutting is not None:
                cutting.cancel()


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
