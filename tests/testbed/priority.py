"""Keeps other programs from taking the processor time of a test that has time limits.

Linux may share the processors among sessions first. `nice` then applies only within a session, and each session has a nice
value of its own, in `/proc/PID/autogroup`.
"""

import contextlib
import os
import warnings
from collections.abc import Iterator
from pathlib import Path

from testbed.waiting import poll

# About 28 times the share of an ordinary program.
HIGH = -15
NOT_PERMITTED = "a higher priority needs root; without it, a busy machine can fail this test"


def raise_priority(thread_id: int = 0, *, inherited: bool = False) -> None:
    """Gives real-time priority to one thread, by default this one. With `inherited`, also to what it starts."""
    try:
        os.sched_setscheduler(thread_id, os.SCHED_RR | (0 if inherited else os.SCHED_RESET_ON_FORK), os.sched_param(1))
    except PermissionError:
        warnings.warn(NOT_PERMITTED, stacklevel=1)


def session_nice(pid: int) -> int | None:
    """`None` if Linux keeps no such value for this process."""
    file = Path(f"/proc/{pid}/autogroup")
    words = file.read_text().split() if file.exists() else []
    return int(words[-1]) if words else None


def set_session_nice(pid: int, nice: int) -> None:
    def written() -> bool:
        try:
            Path(f"/proc/{pid}/autogroup").write_text(str(nice))
        except BlockingIOError:  # Without CAP_SYS_ADMIN, Linux accepts ten changes a second.
            return False
        return True

    if not poll(written):
        warnings.warn(f"the session of process {pid} did not accept the nice value {nice}", stacklevel=1)


@contextlib.contextmanager
def high_priority() -> Iterator[None]:
    """Puts this thread, its new threads and each new `Child` ahead of other programs, all by the same amount.

    A session that a `Child` starts falls behind them. Give such a child `raise_priority(pid, inherited=True)`.
    """
    pid, nice = os.getpid(), os.nice(0)
    with contextlib.ExitStack() as restore:
        try:
            os.setpriority(os.PRIO_PROCESS, 0, HIGH)
        except PermissionError:
            warnings.warn(NOT_PERMITTED, stacklevel=1)
        else:
            restore.callback(os.setpriority, os.PRIO_PROCESS, 0, nice)
            if (before := session_nice(pid)) is not None:
                set_session_nice(pid, HIGH)
                restore.callback(set_session_nice, pid, before)
        yield


def has_high_priority() -> bool:
    return os.nice(0) == HIGH


def pass_priority_to(pid: int) -> None:
    """A child inherits `high_priority`, but its new session does not."""
    if has_high_priority() and session_nice(pid) is not None:
        set_session_nice(pid, HIGH)
