"""The sockets that a live object takes: Starlette's WebSocket, and any object that can send and close."""

from collections.abc import Awaitable, Mapping
from typing import Any, Protocol, cast

Data = str | bytes


class Socket(Protocol):
    """What `accept` needs of a connection that is not Starlette's WebSocket, such as an event stream.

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


class StarletteSocket:
    """Implements `Socket`, with input.

    Starlette and each server have their own errors for a socket that is closed, so all become `ConnectionError`.
    """

    def __init__(self, websocket: WebSocket) -> None:
        self._websocket = websocket

    async def receive(self) -> Data | None:
        try:
            event = await self._websocket.receive()
        except RuntimeError as error:
            raise ConnectionError from error
        if event["type"] != "websocket.receive":
            return None

        data: Data = event["bytes"] if event.get("text") is None else event["text"]
        return data

    async def send(self, data: Data, /) -> None:
        try:
            if isinstance(data, str):
                await self._websocket.send_text(data)
            else:
                await self._websocket.send_bytes(data)
        except Exception as error:
            raise ConnectionError from error

    async def close(self, code: int, reason: str, /) -> None:
        try:
            await self._websocket.close(code, reason)
        except Exception as error:
            raise ConnectionError from error


async def opened(socket: Socket | WebSocket) -> Socket:
    """Adapts a socket of the service. It accepts a WebSocket if the route has not, since a close code needs that."""
    if hasattr(socket, "application_state"):
        websocket = cast(WebSocket, socket)
        if websocket.application_state.name == "CONNECTING":
            await websocket.accept()
        return StarletteSocket(websocket)

    if not all(callable(getattr(socket, name, None)) for name in ("send", "close")):
        raise TypeError(f"socket must be Starlette's WebSocket, or have send and close, but is {socket!r:.128}")
    return socket
