"""Catches the signals that ask a process to stop, before its web server does."""

import asyncio
import os
import signal
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import FrameType, MethodType
from typing import Any

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
MAX_SIGNALS_PER_READ = 4096


class Stop:
    """A request to stop. SIGTERM or SIGINT sets `asked`, and `previous` has the earlier handlers of those signals."""

    def __init__(self) -> None:
        self.asked = asyncio.Event()
        self.previous: dict[int, Any] = {}
        self._own_wakeup = -1
        self._loop_wakeup: int | None = None

    def pass_on(self, number: int) -> None:
        """Gives the signal back to its earlier handler, and raises it."""
        self._show_to_loop()
        signal.signal(number, self.previous[number])
        signal.raise_signal(number)

    @contextmanager
    def hiding_from_loop(self) -> Iterator[None]:
        """Also hides the stop signals from handlers that were set with `loop.add_signal_handler`, until `pass_on`.

        The event loop reads signal numbers from its wake-up descriptor, whatever `signal.signal` has installed. So this
        replaces the descriptor, and forwards only the other signals.
        """
        loop = asyncio.get_running_loop()
        reader, writer = socket.socketpair()

        def forward_others() -> None:
            # If the event loop's buffer is full, the other signals are dropped, as they would be without this code.
            with suppress(BlockingIOError):
                others = reader.recv(MAX_SIGNALS_PER_READ).translate(None, bytes(STOP_SIGNALS))
                if others and wakeup >= 0:
                    os.write(wakeup, others)

        with reader, writer:
            reader.setblocking(False)
            writer.setblocking(False)
            self._own_wakeup = writer.fileno()
            self._loop_wakeup = wakeup = signal.set_wakeup_fd(self._own_wakeup)
            loop.add_reader(reader, forward_others)
            try:
                yield
            finally:
                self._show_to_loop()
                loop.remove_reader(reader)

    def _show_to_loop(self) -> None:
        """Gives the wake-up descriptor back to the event loop, unless other code has replaced it meanwhile."""
        wakeup = self._loop_wakeup
        self._loop_wakeup = None
        if wakeup is None:
            return

        found = signal.set_wakeup_fd(-1)
        if found >= 0:
            signal.set_wakeup_fd(wakeup if found == self._own_wakeup else found)


def uvicorn_of(handler: object) -> Any:
    """The uvicorn server that `handler` belongs to, or `None`."""
    server = getattr(handler, "__self__", None)
    return server if hasattr(server, "should_exit") else None


@contextmanager
def catching_stop() -> Iterator[Stop]:
    """Takes SIGTERM and SIGINT over, if this is the main thread. A second Ctrl-C goes to the earlier handler."""
    stop = Stop()
    loop = asyncio.get_running_loop()
    pid = os.getpid()

    def on_signal(_owner: object, number: int, _: FrameType | None) -> None:
        is_forked_child = os.getpid() != pid
        is_second_interrupt = number == signal.SIGINT and stop.asked.is_set()
        if is_forked_child or is_second_interrupt:
            stop.pass_on(number)
        else:
            loop.call_soon_threadsafe(stop.asked.set)

    # Libraries such as sse-starlette find the server through the handler's `__self__`, to end their streams when it
    # stops. So the new handler is bound to the server too.
    handle = MethodType(on_signal, uvicorn_of(signal.getsignal(signal.SIGTERM)) or stop)
    if threading.current_thread() is threading.main_thread():
        for number in STOP_SIGNALS:
            stop.previous[number] = signal.signal(number, handle) or signal.SIG_DFL

    try:
        yield stop
    finally:
        for caught, handler in stop.previous.items():
            if signal.getsignal(caught) is handle:
                signal.signal(caught, handler)
