"""Makes uvicorn's pings tell a dead client from a live object that has paused its input.

uvicorn stops reading a WebSocket while a message waits for the application. It then misses the answer to its ping, and
closes a healthy connection. And when it does close a dead one, it tells the application only after the unsent output
is written, which may be never. ASGI has no say in either, so this replaces the timeout of uvicorn's protocol object.
"""

import asyncio
from typing import Any

from .._core.caller import LiveSocket
from .._core.clock import now
from .types import Receive

NEEDED = ("keepalive_timeout", "ping_timeout", "pong_timer", "transport")


def adjust_pings(receive: Receive, socket: LiveSocket) -> None:
    """Does nothing unless `receive` is that of a WebSocket in uvicorn."""
    protocol: Any = getattr(receive, "__self__", None)
    if not all(hasattr(protocol, name) for name in NEEDED):
        return
    close_for_silence = protocol.keepalive_timeout

    def on_timeout() -> None:
        # The client has the whole timeout again after a pause, since its answer may be behind its unread messages.
        left = min(socket.paused_until - now(), 0) + protocol.ping_timeout
        if left > 0:
            protocol.pong_timer = asyncio.get_running_loop().call_later(left, on_timeout)
        else:
            close_for_silence()
            protocol.transport.abort()

    protocol.keepalive_timeout = on_timeout
