"""Gets the sampler's thread the GIL while the main thread is in a regular expression.

`re` keeps the GIL, but it lets Python's signal handlers run, and any Python code hands the GIL to a thread that waits.
So a timer of the kernel sends a signal whenever the sampler is late.

The signal is SIGURG. Its default is to be ignored, so it cannot end a process, not even during an `exec` or the
interpreter's shutdown. It is sent to the sampler's thread alone, so it interrupts no system call of the application.
"""

import ctypes
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from types import FrameType

SIGEV_THREAD_ID = 4
# This is more than `struct sigaction` has on any machine. Its first word is the handler.
SIGACTION_WORDS = 64


class _SignalEvent(ctypes.Structure):
    """Linux's `struct sigevent`."""

    _fields_ = (
        ("value", ctypes.c_void_p),
        ("signal", ctypes.c_int),
        ("notify", ctypes.c_int),
        ("thread", ctypes.c_int),
        ("padding", ctypes.c_int * 12),
    )


def can_nudge() -> bool:
    """Whether this is Linux's main thread, and neither Python code nor a native library uses the signal."""
    if sys.platform != "linux" or threading.current_thread() is not threading.main_thread():
        return False
    action = (ctypes.c_void_p * SIGACTION_WORDS)()
    return ctypes.PyDLL(None).sigaction(signal.SIGURG, None, action) == 0 and action[0] is None


class Nudge:
    def __init__(self, thread_id: int, after_s: float, is_wanted: Callable[[], bool]) -> None:
        """Call it only if `can_nudge`. `thread_id` is the kernel's. Raises `OSError` if there is no timer."""
        self._is_wanted = is_wanted
        # These are `struct itimerspec`. The timer does not repeat, so native code gets one signal however long it runs.
        self._soon = (ctypes.c_long * 4)(0, 0, 0, int(after_s * 1e9))
        self._never = (ctypes.c_long * 4)()

        # Calls through `PyDLL` keep the GIL. Before version 2.34, glibc has the timers in a library of their own.
        self._libc = ctypes.PyDLL(None, use_errno=True)
        if not hasattr(self._libc, "timer_create"):
            self._libc = ctypes.PyDLL("librt.so.1", use_errno=True)

        self._timer = ctypes.c_void_p()
        event = _SignalEvent(signal=signal.SIGURG, notify=SIGEV_THREAD_ID, thread=thread_id)
        if self._libc.timer_create(time.CLOCK_MONOTONIC, ctypes.byref(event), ctypes.byref(self._timer)):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        signal.signal(signal.SIGURG, self.handle_signal)
        self.postpone()

    def _has_signal(self) -> bool:
        """The application may take the signal at any time."""
        return signal.getsignal(signal.SIGURG) == self.handle_signal

    def postpone(self) -> None:
        """Starts the timer's time anew, or stops the timer if no signal is wanted."""
        due = self._soon if self._is_wanted() and self._has_signal() else self._never
        self._libc.timer_settime(self._timer, 0, due, None)

    def handle_signal(self, number: int, frame: FrameType | None) -> None:
        # Another thread than the sampler's may get the GIL now.
        self.postpone()

    def release_signal(self) -> None:
        if self._has_signal():
            signal.signal(signal.SIGURG, signal.SIG_DFL)

    def close(self) -> None:
        self.release_signal()
        self._libc.timer_delete(self._timer)
