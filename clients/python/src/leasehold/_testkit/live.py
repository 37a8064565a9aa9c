"""A client of a live object, whose socket is two queues in memory."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any

from .._core.scope import Changes
from .._core.tasks import start_task
from .._objects.live.sockets import Data, Socket


class PretendSocket:
    """Implements `Socket`, with input."""

    def __init__(self) -> None:
        # `None` stands for the client's close.
        self.to_server: asyncio.Queue[Data | None] = asyncio.Queue()
        self.to_client: deque[Data] = deque()
        self.code: int | None = None
        self.reason = ""
        self.changes = Changes()

    async def receive(self) -> Data | None:
        return await self.to_server.get()

    async def send(self, data: Data, /) -> None:
        if self.code is None:
            self.to_client.append(data)
            self.changes.notify()

    async def close(self, code: int, reason: str, /) -> None:
        if self.code is None:
            self.code = code
            self.reason = reason


class LiveClient:
    """The client's end of a connection to a live object. `TestShards.connect` makes it.

    Each wait raises `TimeoutError` after the `timeout` of the testkit.
    """

    def __init__(self, accept: Callable[[Socket], Coroutine[Any, Any, None]], timeout: float) -> None:
        socket = self._socket = PretendSocket()
        self._timeout = timeout
        self._route = start_task(accept(socket), Context())
        self._route.add_done_callback(lambda _: socket.changes.notify())

    @property
    def close_code(self) -> int | None:
        """The code with which either side has closed the connection, or `None` while it is open."""
        return self._socket.code

    @property
    def close_reason(self) -> str:
        """The reason that came with the close code."""
        return self._socket.reason

    def send(self, data: str | bytes) -> None:
        """Sends a message, and does not wait. As in a browser, it does nothing once the connection is closed."""
        if not isinstance(data, str | bytes):
            raise TypeError(f"a message must be str or bytes, not {type(data).__name__}")
        if self._socket.code is None:
            self._socket.to_server.put_nowait(data)

    async def receive(self) -> str | bytes:
        """The next message. Raises `ConnectionError` if the connection is closed and no message is left."""
        socket = self._socket
        if not await socket.changes.until(lambda: socket.to_client or self._route.done(), self._timeout):
            raise TimeoutError(f"no message came within {self._timeout:g} s")
        if socket.to_client:
            return socket.to_client.popleft()

        code = await self.closed()
        raise ConnectionError(f"the connection was closed with {code} {socket.reason!r}")

    def close(self) -> None:
        """Closes the connection with the code 1000, behind the messages that were sent. It does not wait."""
        if self._socket.code is None:
            self._socket.code = 1000
            self._socket.to_server.put_nowait(None)

    async def closed(self) -> int:
        """Waits until the connection is closed, and returns the code. `receive` still gives the unread messages."""
        if not await self._socket.changes.until(self._route.done, self._timeout):
            raise TimeoutError(f"the connection was not closed within {self._timeout:g} s")
        self._route.result()
        assert self._socket.code is not None
        return self._socket.code
