"""Keeps a result ahead of a cancellation that comes while the scheduler holds that result back.

Without pacing, the work would have got its result first. So it does, and is cancelled at its next `await`, unless it has
left the timeout or the task group by then. Who has cancelled decides whether that is possible.
"""

import asyncio
import sys
from types import FrameType
from typing import Any


class Wakeup(asyncio.Future[bool]):
    """What a job waits for. With `holds_result`, cancelling its task wakes it instead."""

    holds_result = was_cancelled = False
    # The message of a cancellation that must be repeated.
    _owed: tuple[Any] | None = None

    def cancel(self, msg: Any = None) -> bool:
        canceller = _canceller(sys._getframe(1))
        package = canceller.f_globals.get("__name__", "").partition(".")[0]
        if not self.holds_result or not _can_wait(package, canceller):
            return super().cancel(msg)
        self.was_cancelled = True
        # anyio repeats it by itself, and knows when the work is shielded.
        if package != "anyio":
            self._owed = (msg,)
        if not self.done():
            self.set_result(False)
        return True

    def owed_cancellation(self) -> asyncio.CancelledError | None:
        """Ask it after the step. A timeout that was left has taken its cancellation back."""
        task = asyncio.current_task()
        if self._owed is None or task is None or not task.cancelling():
            return None
        return asyncio.CancelledError(*filter(None, self._owed))


def cancel_again(owed: asyncio.CancelledError) -> None:
    """Cancels what the current task awaits next. It stays one cancellation in the task's count."""
    task = asyncio.current_task()
    assert task is not None
    task.uncancel()
    task.cancel(*owed.args)


def _canceller(frame: FrameType) -> FrameType:
    """Skips `Task.cancel`, where that is written in Python."""
    return frame.f_back if frame.f_code.co_qualname == "Task.cancel" and frame.f_back else frame


def _can_wait(package: str, canceller: FrameType) -> bool:
    """After the end of a lease or an attempt, no further step may run.

    The timeouts of other libraries, such as aiohttp, take no cancellation back. It would hit the code after them.
    """
    if package in ("asyncio", "anyio"):
        return True
    owner = canceller.f_locals.get("self")
    return package != "leasehold" and not hasattr(owner, "__exit__") and not hasattr(owner, "__aexit__")
