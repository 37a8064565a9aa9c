"""Moves the messages of one socket, through a bounded queue in each direction.

The pump runs in the route's task, so the socket is used in its request's context. Everything else only touches the
queues, and so never waits for a client.
"""

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from ..._core.callbacks import is_failure
from ..._core.clock import now
from ..._core.scope import Changes
from ..._core.tasks import start_task
from ..values.json import size_of
from .closing import TOO_SLOW, Close
from .lanes import Lanes
from .outbox import Outbox
from .reporter import Reporter
from .sockets import Data, Socket

# The socket is not read while this many messages or bytes wait for their handler.
MAX_INBOX_MESSAGES = 64
MAX_INBOX_BYTES = 64 * 1024
# A write may take this long, and a second more for each `MIN_BYTES_PER_S` bytes.
WRITE_S = 30.0
MIN_BYTES_PER_S = 16 * 1024
# Moving a timer costs a fifth of a write, so a time limit that is off by less than this stays.
LIMIT_TOLERANCE_S = 0.01
# How long a closed socket may hold up a hand-over, and how long a broken one is awaited for its next message.
LAST_MOMENT_S = 1.0


class Pump:
    """Implements `caller.LiveSocket`."""

    def __init__(self, socket: Socket, key: str, max_message_bytes: int, reporter: Reporter, lanes: Lanes) -> None:
        self.lanes = lanes
        self._socket = socket
        self._key = key
        self._reporter = reporter
        self._loop = asyncio.get_running_loop()
        self.max_message_bytes = max_message_bytes
        # Is called when the client has gone or is given up, and again when the last of its input has been read.
        self.on_gone: Callable[[], None] = lambda: None

        self.inbox: deque[tuple[Data, int]] = deque()
        self._inbox_bytes = 0
        self._input_count = 0
        # Whether further messages may join the inbox. Otherwise they are read and dropped.
        self.takes_input = True
        # Whether a message beyond the limit has followed those in the inbox.
        self.has_read_too_much = False
        self.changes = Changes()
        self.paused_until = math.inf

        self._outbox = Outbox()
        self._has_output = asyncio.Event()
        self._close: Close | None = None
        self._closed_at = math.inf
        self._is_gone = False
        self._is_hurried = False
        self._has_written = False
        # Whether output waits for the pacer, and not for the client.
        self._is_held_back = False
        self._last_size = 0
        # The time limit of the write that is under way. Writes that follow each other share it.
        self._limit: asyncio.Timeout | None = None

    def take_message(self) -> Data:
        data, size = self.inbox.popleft()
        self._inbox_bytes -= size
        self.changes.notify()
        return data

    def stop_input(self) -> None:
        """Keeps the messages that have arrived, and takes no more."""
        self.takes_input = False
        self.changes.notify()

    def drop_input(self) -> None:
        """Drops the messages that have arrived, and takes no more."""
        self.inbox.clear()
        self._inbox_bytes = 0
        self.stop_input()

    def write(self, data: Data, size: int, burst: int) -> None:
        if self._close is not None or self._is_gone:
            return

        if not self._outbox.messages:
            self._has_output.set()
        self._outbox.add(data, size, burst, self._is_held_back)
        if self._outbox.is_too_full():
            self.give_up()

    def after_output(self, action: Callable[[], None]) -> None:
        """Calls `action` once the socket has taken all messages so far, or never if those are dropped."""
        self._outbox.after_all(action)

    def close(self, close: Close) -> None:
        """Closes the socket behind what was written. Only the first call counts."""
        if self._close is None:
            self._close = close
            self._closed_at = now()
            self._has_output.set()
            self.stop_input()
            self._apply_hurry()

    def give_up(self) -> None:
        """Drops the output of a client that is too slow, and closes its socket."""
        if self._close is None and not self._is_gone:
            self._reporter.too_slow(self._key)
        self._drop_output()
        self.close(TOO_SLOW)
        self.on_gone()

    def hurry(self) -> None:
        self._is_hurried = True
        self._apply_hurry()

    async def run(self) -> None:
        """Returns when the socket has closed. A cancellation counts as the client's close."""
        self.paused_until = now()
        receive = getattr(self._socket, "receive", None)
        reader = None if receive is None else start_task(self._read(receive))
        try:
            await self._write_all()
            if not self._is_gone and self._close is not None:
                await self._attempt(self._send_close(self._close))
            elif reader is not None:
                await self._read_last_messages(reader)
        finally:
            if reader is not None:
                reader.cancel()
            self.stop_input()
            self._note_gone()

    async def _read(self, receive: Callable[[], Coroutine[Any, Any, Data | None]]) -> None:
        try:
            while (data := await receive()) is not None:
                self._add_input(data)
                if self._is_inbox_full():
                    await self._pause()
        except BaseException as error:
            if not is_failure(error):
                raise
            self._reporter.socket_failed(self._key, error)
        self.stop_input()
        self._note_gone()

    def _add_input(self, data: Data) -> None:
        if not self.takes_input:
            return

        size = size_of(data)
        if size > self.max_message_bytes:
            self._reporter.too_large(self._key, size, self.max_message_bytes)
            self.has_read_too_much = True
            self.stop_input()
        else:
            self.inbox.append((data, size))
            self._inbox_bytes += size
            self._input_count += 1
            self.changes.notify()

    def _is_inbox_full(self) -> bool:
        return self.takes_input and (len(self.inbox) >= MAX_INBOX_MESSAGES or self._inbox_bytes >= MAX_INBOX_BYTES)

    async def _pause(self) -> None:
        self.paused_until = math.inf
        try:
            await self.changes.until(lambda: not self._is_inbox_full())
        finally:
            self.paused_until = now()

    async def _read_last_messages(self, reader: asyncio.Task[None]) -> None:
        """A write may find the socket closed before the client's last messages are read. Those still count."""
        while not reader.done():
            began = now()
            count = self._input_count
            await asyncio.wait([reader], timeout=LAST_MOMENT_S)
            if self._input_count == count and self.paused_until <= began:
                return

    async def _write_all(self) -> None:
        """Returns when the client has gone, or all that comes before the close is written."""
        while not self._is_gone:
            if self._outbox.messages:
                if not await self._attempt(self._send_waiting()):
                    self.give_up()
            elif self._close is not None:
                return
            else:
                self._has_output.clear()
                await self._has_output.wait()

    async def _send_waiting(self) -> None:
        """Returns when the outbox is empty or has been dropped, and after the socket's first message."""
        outbox = self._outbox
        pacer = self.lanes.pacer
        lane = self.lanes.traffic if self._has_written else self.lanes.arrivals
        if not pacer.try_pass(lane):
            await self._hold_back(pacer.wait(lane))

        while outbox.messages and outbox is self._outbox:
            data, size = outbox.messages[0]
            self._allow_time_for(size)
            await self._socket.send(data)
            outbox.remove_first()

            if not self._has_written:
                self._has_written = True
                return
            if outbox.messages and not pacer.has_time():
                await self._hold_back(pacer.wait_at_front(lane))

    async def _hold_back(self, turn: Awaitable[None]) -> None:
        """Waits for the pacer. The client is not to blame for that, so the time limit of its writes is lifted."""
        if self._limit is not None and not self._limit.expired():
            self._limit.reschedule(None)
            self._apply_hurry()

        self._is_held_back = True
        try:
            await turn
        finally:
            self._is_held_back = False

    async def _send_close(self, close: Close) -> None:
        self._allow_time_for(0)
        await self._socket.close(*close)

    def _allow_time_for(self, size: int) -> None:
        """Sets the time limit for the write of `size` bytes that follows."""
        limit = self._limit
        assert limit is not None

        # A server may return from a write at once, and make the next one wait until the client has read it.
        seconds = WRITE_S + (self._last_size + size) / MIN_BYTES_PER_S
        self._last_size = size
        deadline = self._loop.time() + seconds
        if not limit.expired() and abs(deadline - (limit.when() or 0)) > LIMIT_TOLERANCE_S:
            limit.reschedule(deadline)
            self._apply_hurry()

    async def _attempt(self, writes: Awaitable[None]) -> bool:
        """Awaits `writes`, and returns `False` if one was broken off. An error means that the client has gone."""
        limit = asyncio.timeout(None)
        try:
            async with limit:
                self._limit = limit
                await writes
        except OSError as error:
            # The limit raises `TimeoutError`, which is an `OSError` too.
            if limit.expired():
                return False
            self._reporter.socket_failed(self._key, error)
            self._limit = None
            self._note_gone()
        finally:
            self._limit = None
        return True

    def _note_gone(self) -> None:
        self._is_gone = True
        self._drop_output()
        self._has_output.set()
        self.on_gone()

    def _drop_output(self) -> None:
        """Drops the unwritten messages, and breaks off the write of the first."""
        if self._outbox.messages:
            self._outbox = Outbox()
            self._shorten_limit(0)

    def _apply_hurry(self) -> None:
        if self._is_hurried and self._close is not None:
            self._shorten_limit(self._closed_at + LAST_MOMENT_S - now())

    def _shorten_limit(self, seconds: float) -> None:
        limit = self._limit
        if limit is None or limit.expired():
            return

        # A limit that has passed is about to fire. Setting it again could put that off.
        time = self._loop.time()
        if (limit.when() or math.inf) > time + max(seconds, 0):
            limit.reschedule(time + seconds)
