"""The response to one ASGI request.

The response is marked with this executor's id, and a refusal in it is checked. A refusal, which is a 421 or a 503 with
`Leasehold-Shard`, lets a gateway send the request again. So if the request has had an effect already, the refusal is
replaced by a 500.

A framework may also turn one of this package's errors into its own error page. That page is held back until its cause
is known, and is then replaced by the error's proper response.
"""

import logging
import sys
from collections.abc import Iterable

from .._core.not_mine import NO_SHARD, NotMine, no_shard
from .._core.responses import ErrorWithResponse
from .request import Request, answerable_in
from .types import Event, Scope, Send

log = logging.getLogger("leasehold")

MEMBER_HEADER = b"leasehold-member"
TRY_AGAIN_LATER = 1013
# The longest error page that is held back until its cause is known.
MAX_HELD_BYTES = 4 * 1024 * 1024
MAX_HELD_EVENTS = 256
# The types of the events that begin a response, and of those that carry its body.
HEADS = ("http.response.start", "websocket.http.response.start", "websocket.accept")
BODIES = ("http.response.body", "http.response.pathsend", "http.response.zerocopysend", "websocket.http.response.body")


class SocketClosed(OSError):
    """ASGI asks for an `OSError` when an application sends on a closed connection."""


def header(fields: Iterable[tuple[bytes, bytes]], wanted: bytes) -> bytes | None:
    """The first value of a header. Django sends names with capitals."""
    return next((value for name, value in fields if name.lower() == wanted), None)


class Reply:
    """Passes on what the application sends, and tracks whether the response has begun or is complete."""

    def __init__(self, scope: Scope, send: Send, request: Request, member_id: str | None) -> None:
        self._scope = scope
        self._send = send
        self._request = request
        self._member_id = member_id
        self.is_websocket = scope["type"] == "websocket"
        self.begun = False
        self.complete = False
        self.is_subscription = False
        # Whether the middleware has answered in place of the application.
        self._replaced = False
        # The events of an error page that is held back.
        self._held: list[Event] = []

    def __str__(self) -> str:
        return f"{self._scope.get('method', 'GET')} {self._scope.get('path')!r}"

    async def send(self, event: Event) -> None:
        """The application's `send`."""
        if self._replaced:
            return
        if self._held:
            self._held.append(event)
            held_bytes = sum(len(it.get("body", b"")) for it in self._held)
            if len(self._held) > MAX_HELD_EVENTS or held_bytes > MAX_HELD_BYTES:
                await self.flush()
        elif event["type"] in HEADS:
            await self._check_head({**event, "headers": list(event.get("headers") or ())})
        else:
            await self._write(event)

    async def _check_head(self, head: Event) -> None:
        """Sends the first event of the response, unless the response must be replaced or held back."""
        request = self._request
        status = head.get("status")
        if status in (421, 503) and (named := header(head["headers"], b"leasehold-shard")) is not None:
            if await self._correct_refusal(int(named) if named.isdigit() else NO_SHARD, None):
                return
        elif status == 500:
            if request.uncaught is not None and not (isinstance(request.uncaught, NotMine) and request.entered):
                await self.answer_error(request.uncaught)
                return
            if request.saw_error or answerable_in(sys.exception()):
                # Starlette sends its error page first, and then raises the cause.
                self._held.append(head)
                return

        await self._write(head)

    async def flush(self) -> None:
        """Sends an error page that was held back."""
        held = self._held
        self._held = []
        for event in held:
            await self._write(event)

    async def answer_error(self, error: ErrorWithResponse) -> None:
        """Answers with an error that the application has raised."""
        if isinstance(error, NotMine):
            if not self.begun and await self._correct_refusal(error.shard, error):
                return
        elif error.status == 500:
            log.error("%s fails with %s", self, error.code, exc_info=error)
        elif error.status not in (400, 404, 410, 422, 429):
            log.warning("%s fails with %s: %s", self, error.code, error)
        await self.answer(error.status, error.headers, error.body)

    async def _correct_refusal(self, shard: int, cause: NotMine | None) -> bool:
        """Sends another answer if a refusal of `shard` would mislead the gateway. Returns whether it did."""
        if not self._request.try_refuse(shard):
            log.error("%s was refused a shard after it had entered one, so it fails with 500", self, exc_info=cause)
            await self.answer(500, {"content-type": "text/plain"}, b"Internal Server Error\n")
        elif shard in self._request.new_key_shards:
            refusal = no_shard("the shard of a new key has moved")
            await self.answer(refusal.status, refusal.headers, refusal.body)
        return self._replaced

    async def answer(self, status: int, headers: dict[str, str], body: bytes) -> None:
        """Answers in place of the application. A page that is held back is dropped, and so is all that follows."""
        self._replaced = True
        self._held = []
        prefix = "websocket." if self.is_websocket else ""
        can_send_http = "websocket.http.response" in (self._scope.get("extensions") or {})
        if self.is_websocket and (self.begun or not can_send_http):
            await self._write({"type": "websocket.close", "code": TRY_AGAIN_LATER})
            return

        fields = [(name.encode(), value.encode()) for name, value in headers.items()]
        if body:
            fields.append((b"content-length", b"%d" % len(body)))
        await self._write({"type": f"{prefix}http.response.start", "status": status, "headers": fields})
        await self._write({"type": f"{prefix}http.response.body", "body": body})

    async def _write(self, event: Event) -> None:
        kind = event["type"]
        if self.is_websocket and self.complete:
            if kind == "websocket.close":
                return
            raise SocketClosed("the WebSocket is closed")

        if kind in HEADS:
            self.begun = True
            self.is_subscription = kind == "websocket.accept" or self._is_event_stream(event)
            if self._member_id is not None:
                others = [field for field in event["headers"] if field[0].lower() != MEMBER_HEADER]
                event["headers"] = [*others, (MEMBER_HEADER, self._member_id.encode())]
        elif kind == "websocket.close" or (kind in BODIES and not event.get("more_body")):
            self.begun = True
            self.complete = True
        await self._send(event)

    def _is_event_stream(self, head: Event) -> bool:
        return (
            self._scope.get("method") == "GET"
            and (header(head["headers"], b"content-type") or b"").lower().startswith(b"text/event-stream")
            and header(head["headers"], b"content-length") is None
        )
