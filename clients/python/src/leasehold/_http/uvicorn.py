"""Checks that uvicorn's settings suit a live object's WebSocket, and names those that do not.

uvicorn closes a client whose answer to a ping is late, also if the ping or the answer only waits behind a large
message. It inflates all compressed messages of a read at once, and buffers a message of 16 MiB. ASGI has no say in any
of this, so the service must change those settings. Until it has, the worst effects of the ping's timeout are repaired.
"""

import asyncio
import inspect
import logging
import traceback
import weakref
from typing import Any, Self

from .._core.caller import LiveSocket
from .._core.clock import now
from .types import Receive

log = logging.getLogger("leasehold")

# uvicorn's command line cannot turn the timeout off, so one that is this long counts as good too.
LONG_PING_TIMEOUT_S = 300
DEFAULT_MAX_SIZE = 16 * 1024 * 1024
# What the repair uses. The protocol of `ws="websockets"` does not have it.
TIMEOUT_ATTRIBUTES = ("keepalive_timeout", "ping_timeout", "pong_timer", "transport")

# The configurations of the servers that have had their warning.
_warned: weakref.WeakSet[Any] = weakref.WeakSet()


class UvicornSocket:
    """One WebSocket as uvicorn's protocol object has it. That object is private, and only this class touches it."""

    def __init__(self, protocol: Any) -> None:
        self._protocol = protocol

    @classmethod
    def find(cls, receive: Receive) -> Self | None:
        """The WebSocket for which the middleware has just been called, or `None` under another server."""
        # `receive` is a method of the protocol, unless other middleware has wrapped it, as OpenTelemetry's does.
        # The protocol's `run_asgi` is then still among the callers.
        owners = [getattr(receive, "__self__", None)]
        for frame, _ in traceback.walk_stack(inspect.currentframe()):
            if frame.f_code.co_name == "run_asgi":
                owners.append(frame.f_locals.get("self"))

        for owner in owners:
            if hasattr(getattr(owner, "config", None), "ws_per_message_deflate"):
                return cls(owner)
        return None

    def begin_connection(self, socket: LiveSocket) -> None:
        config = self._protocol.config
        if config not in _warned and (advice := _advice_on(config, socket.max_message_bytes)):
            _warned.add(config)
            log.warning("uvicorn's settings do not suit live objects: %s", "; ".join(advice))

        if config.ws_ping_timeout is not None and all(hasattr(self._protocol, name) for name in TIMEOUT_ATTRIBUTES):
            self._repair_timeout(socket)

    def _repair_timeout(self, socket: LiveSocket) -> None:
        """Makes the ping's timeout tell a dead client from a live object that has paused its input.

        uvicorn stops reading while a message waits for the application, and so misses the answer to its ping. And when
        it does close a dead client, it tells the application only after the unsent output is written.
        """
        protocol = self._protocol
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


def _advice_on(config: Any, max_message_bytes: int) -> list[str]:
    advice = []
    if config.ws_ping_interval and config.ws_ping_timeout is not None and config.ws_ping_timeout < LONG_PING_TIMEOUT_S:
        advice.append(f"set ws_ping_timeout=None (or at least {LONG_PING_TIMEOUT_S}), or slow clients are closed")
    if config.ws_per_message_deflate:
        advice.append("set ws_per_message_deflate=False, or one client can take hundreds of MiB")

    # A server may have several kinds and other sockets, so any size is good that somebody has chosen and that fits.
    # With room to spare, a message that is a little too large is refused by its live object, which logs the key.
    good_size = 2 * max_message_bytes
    if config.ws_max_size is None or config.ws_max_size == DEFAULT_MAX_SIZE > good_size:
        advice.append(f"set ws_max_size={good_size}, or far larger messages are read before they are refused")
    elif config.ws_max_size < max_message_bytes:
        advice.append(f"set ws_max_size={good_size}, or messages within max_message_bytes are refused")
    return advice
