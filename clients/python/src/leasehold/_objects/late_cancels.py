"""Keeps background work from losing a result to a cancellation that comes while the scheduler delays the work.

Suppose that a task awaits something under a timeout. The result arrives in time, but the scheduler makes the task wait
for its next time slice, and the timeout fires meanwhile. Without the scheduler, the task would have got its result.

So such a cancellation is postponed. The work gets its result, and is cancelled at its next `await`, unless it has left
the timeout or the task group by then.

That is safe only if leaving the block withdraws the cancellation, as the timeouts and task groups of asyncio and anyio
do. A hand-written timeout, or one of another library, may only cancel its timer, so a postponed cancellation would hit
the code after its block. Leasehold's own cancellations cannot wait either: no step may run after the end of a lease or
an attempt. So all others are delivered at once. The call stack shows which code has asked for the cancellation.
"""

import asyncio
import sys
from types import FrameType
from typing import Any

# The modules of asyncio that withdraw their cancellation when the work leaves their block.
WITHDRAWING_MODULES = ("asyncio.timeouts", "asyncio.taskgroups")


class Wakeup(asyncio.Future[bool]):
    """The future on which a job waits for a time slice.

    `holds_result` is set if the job's result has already arrived. A cancellation is then postponed if that is safe, and
    only wakes the job.
    """

    holds_result = False
    was_cancelled = False
    # Whether the postponed cancellation has to be repeated after the work's step.
    _is_owed = False

    def cancel(self, msg: Any = None) -> bool:
        module = _canceller(sys._getframe(1)).f_globals.get("__name__", "")
        is_from_anyio = module.partition(".")[0] == "anyio"
        can_wait = is_from_anyio or module in WITHDRAWING_MODULES
        if not self.holds_result or not can_wait:
            return super().cancel(msg)

        self.was_cancelled = True
        # anyio repeats a cancellation by itself, and knows when the work is shielded from it.
        if not is_from_anyio:
            self._is_owed = True
        if not self.done():
            self.set_result(False)
        return True

    def cancel_again_if_due(self) -> None:
        """Cancels what the current task awaits next, if the postponed cancellation is still due after the work's step.

        It is not due if the work has left its timeout block meanwhile, because leaving the block withdraws the
        timeout's cancellation.
        """
        task = asyncio.current_task()
        if self._is_owed and task is not None and task.cancelling():
            # The task has counted this cancellation already, and must not count it twice.
            task.uncancel()
            task.cancel()


def _canceller(frame: FrameType) -> FrameType:
    """The frame that has asked for the cancellation.

    If `Task.cancel` is implemented in Python, its frame is skipped.
    """
    return frame.f_back if frame.f_code.co_qualname == "Task.cancel" and frame.f_back else frame
