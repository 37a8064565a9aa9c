"""Keeps background work from losing a result to a cancellation that comes while the scheduler delays the work.

Suppose that a task awaits something under a timeout. The result arrives in time, but the scheduler makes the task wait
for its next time slice, and the timeout fires meanwhile. Without the scheduler, the task would have got its result.

So such a cancellation is postponed. The work gets its result, and is cancelled at its next `await`, unless it has left
the timeout or the task group by then. Whether postponing is safe depends on which code asked for the cancellation. The
call stack shows that.
"""

import asyncio
import sys
from types import FrameType
from typing import Any


class Wakeup(asyncio.Future[bool]):
    """The future on which a job waits for a time slice.

    `holds_result` is set if the job's result has already arrived. A cancellation is then postponed if that is safe, and
    only wakes the job.
    """

    holds_result = False
    was_cancelled = False
    # The message of the postponed cancellation, in a tuple because the message may be `None`.
    _owed: tuple[Any] | None = None

    def cancel(self, msg: Any = None) -> bool:
        canceller = _canceller(sys._getframe(1))
        package = canceller.f_globals.get("__name__", "").partition(".")[0]
        if not self.holds_result or not _can_wait(package, canceller):
            return super().cancel(msg)

        self.was_cancelled = True
        # anyio repeats a cancellation by itself, and knows when the work is shielded from it.
        if package != "anyio":
            self._owed = (msg,)
        if not self.done():
            self.set_result(False)
        return True

    def owed_cancellation(self) -> asyncio.CancelledError | None:
        """The postponed cancellation, if it is still due after the work's step.

        It is not due if the work has left its timeout block meanwhile, because leaving the block withdraws the
        timeout's cancellation.
        """
        task = asyncio.current_task()
        if self._owed is None or task is None or not task.cancelling():
            return None
        return asyncio.CancelledError(*filter(None, self._owed))


def cancel_again(owed: asyncio.CancelledError) -> None:
    """Cancels what the current task awaits next, without raising the task's count of cancellations."""
    task = asyncio.current_task()
    assert task is not None
    task.uncancel()
    task.cancel(*owed.args)


def _canceller(frame: FrameType) -> FrameType:
    """The frame that has asked for the cancellation.

    If `Task.cancel` is implemented in Python, its frame is skipped.
    """
    return frame.f_back if frame.f_code.co_qualname == "Task.cancel" and frame.f_back else frame


def _can_wait(package: str, canceller: FrameType) -> bool:
    """Whether a cancellation from `package` may be postponed.

    A cancellation from Leasehold must not be postponed, because no further step may run after the end of a lease or an
    attempt.

    The same holds for another library's context manager, such as a timeout of aiohttp. It would not withdraw the
    cancellation on exit, so the cancellation would hit the code after the `with`.
    """
    if package in ("asyncio", "anyio"):
        return True
    owner = canceller.f_locals.get("self")
    return package != "leasehold" and not hasattr(owner, "__exit__") and not hasattr(owner, "__aexit__")
