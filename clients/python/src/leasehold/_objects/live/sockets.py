"""The sockets that a live object takes: the WebSockets of some frameworks, and any object that can send and close.

Other frameworks' sockets have methods of the same names that mean something else. They would be accepted and hear
nothing, so they are refused with advice.
"""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Protocol, cast

from ..._core.clock import now

Data = str | bytes

# The least time between the last message and the close frame. Some clients, such as Automerge's, handle a message a
# moment after it has arrived, and fail if their socket has closed by then.
CLOSE_DELAY_S = 0.1

# Frameworks are recognised by the full name of a class, so that none has to be imported.
QUART_CLASS = "quart.wrappers.websocket.Websocket"
WEBSOCKETS_CLASSES = {
    "websockets.asyncio.connection.Connection",
    "websockets.legacy.protocol.WebSocketCommonProtocol",
}
ADVICE_BY_CLASS = {
    "aiohttp.web_ws.WebSocketResponse": "wrap it in a leasehold.Socket that has send, close and receive",
    "channels.consumer.AsyncConsumer": (
        "route to a plain ASGI function instead, and pass starlette.websockets.WebSocket(scope, receive, send)"
    ),
    "litestar.connection.websocket.WebSocket": (
        "do not accept it, and pass starlette.websockets.WebSocket(socket.scope, socket.receive, socket.send)"
    ),
}


class Socket(Protocol):
    """What `accept` needs of a connection that is not a framework's WebSocket, such as an event stream.

    If the client can send, add `async def receive(self) -> str | bytes | None`, which returns the next message, or
    `None` once the client has closed. Without it, cancel the call of `accept` when the client has gone.
    """

    def send(self, data: str | bytes, /) -> Awaitable[object]:
        """Writes one message. It should wait while the client is behind, and raise `OSError` if that has gone."""

    def close(self, code: int, reason: str, /) -> Awaitable[object]:
        """Ends the connection. It is called at most once, and not after the client has closed."""


class WebSocket(Protocol):
    """What is used of the `WebSocket` of Starlette and FastAPI."""

    @property
    def application_state(self) -> Any: ...
    async def accept(self) -> None: ...
    async def receive(self) -> Mapping[str, Any]: ...
    async def send_text(self, data: str) -> None: ...
    async def send_bytes(self, data: bytes) -> None: ...
    async def close(self, code: int, reason: str) -> None: ...


class Adapter(ABC):
    """Implements `Socket`, with input, for a framework's WebSocket."""

    def __init__(self, websocket: Any) -> None:
        self._websocket = websocket
        self._sent_at = -math.inf

    async def receive(self) -> Data | None:
        with _as_connection_error():
            return await self._read()

    async def send(self, data: Data, /) -> None:
        with _as_connection_error():
            await self._write(data)
        self._sent_at = now()

    async def close(self, code: int, reason: str, /) -> None:
        delay = self._sent_at + CLOSE_DELAY_S - now()
        if delay > 0:
            await asyncio.sleep(delay)

        with _as_connection_error():
            await self._websocket.close(code, reason)

    @abstractmethod
    def _read(self) -> Awaitable[Data | None]: ...

    async def _write(self, data: Data) -> None:
        await self._websocket.send(data)


class StarletteAdapter(Adapter):
    async def _read(self) -> Data | None:
        event = await self._websocket.receive()
        if event["type"] != "websocket.receive":
            return None

        data: Data = event["bytes"] if event.get("text") is None else event["text"]
        return data

    async def _write(self, data: Data) -> None:
        if isinstance(data, str):
            await self._websocket.send_text(data)
        else:
            await self._websocket.send_bytes(data)


class QuartAdapter(Adapter):
    async def _read(self) -> Data:
        data: Data = await self._websocket.receive()
        return data


class WebsocketsAdapter(Adapter):
    async def _read(self) -> Data:
        data: Data = await self._websocket.recv()
        return data


@contextmanager
def _as_connection_error() -> Iterator[None]:
    """Each framework and each server has its own errors for a socket that is closed."""
    try:
        yield
    except Exception as error:
        raise ConnectionError from error


async def opened(socket: Socket | WebSocket) -> Socket:
    """Adapts a socket of the service. It accepts a WebSocket if the route has not, since a close code needs that."""
    if hasattr(socket, "application_state"):
        websocket = cast(WebSocket, socket)
        if websocket.application_state.name == "CONNECTING":
            await websocket.accept()
        return StarletteAdapter(websocket)

    # Quart's `websocket` is a proxy, so `type` would not give its class.
    for base in socket.__class__.__mro__:
        name = f"{base.__module__}.{base.__name__}"
        if name == QUART_CLASS:
            await cast(WebSocket, socket).accept()
            return QuartAdapter(socket)
        if name in WEBSOCKETS_CLASSES:
            return WebsocketsAdapter(socket)
        if name in ADVICE_BY_CLASS:
            raise TypeError(f"socket cannot be a {name}; {ADVICE_BY_CLASS[name]}")

    if not all(callable(getattr(socket, name, None)) for name in ("send", "close")):
        raise TypeError(f"socket must be Starlette's WebSocket, or have send and close, but is {socket!r:.128}")
    return socket
