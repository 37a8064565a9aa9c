"""Catches the signals that ask a process to stop."""

import asyncio
import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any


class Stop:
    """`asked` is set by SIGTERM or SIGINT. `previous` has the handlers that they had before."""

    def __init__(self) -> None:
        self.asked = asyncio.Event()
        self.previous: dict[int, Any] = {}

    def pass_on(self, number: int) -> None:
        """Gives the signal back to its earlier handler, and raises it."""
        signal.signal(number, self.previous[number])
        signal.raise_signal(number)


@contextmanager
def catching_stop() -> Iterator[Stop]:
    """Takes SIGTERM and SIGINT over, if this is the main thread. A second Ctrl-C goes to the earlier handler."""
    stop, loop, pid = Stop(), asyncio.get_running_loop(), os.getpid()

    def handle(number: int, _: FrameType | None) -> None:
        if os.getpid() != pid or number == signal.SIGINT and stop.asked.is_set():
            stop.pass_on(number)
        else:
            loop.call_soon_threadsafe(stop.asked.set)

    if threading.current_thread() is threading.main_thread():
        for number in (signal.SIGTERM, signal.SIGINT):
            stop.previous[number] = signal.signal(number, handle) or signal.SIG_DFL
    try:
        yield stop
    finally:
        for caught, handler in stop.previous.items():
            if signal.getsignal(caught) is handle:
                signal.signal(caught, handler)
