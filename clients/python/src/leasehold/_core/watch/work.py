"""Knows which key's code runs, and marks its first step.

A step is the code between two awaits that suspend a coroutine. A mark must never stay set while other code runs. So
code that may wait is marked only if the end of its step is watched.
"""

from __future__ import annotations

import asyncio
import inspect
import itertools
import threading
from collections.abc import Awaitable, Callable
from contextvars import Context, ContextVar
from json.encoder import encode_basestring as quoted
from typing import Literal, Self, TypeVar

from ..steps import StepHooks, step_through
from .running_file import RunningFile

T = TypeVar("T")

# The sorts of work that the holder can hold.
Sort = Literal["method", "open", "live"]

# `SystemExit` can be caught. Its mark is cleared if the process is still a member after this long.
EXIT_S = 1.0

# The work that the running code belongs to, or that has started its task or its timer.
current_work: ContextVar[Work | None] = ContextVar("leasehold.work", default=None)
run_numbers = itertools.count(1)


class Work:
    """One call of a key's code, which lasts for a `with` block. Work without a `sort` is named, but never blamed."""

    __slots__ = ("_outer", "_outer_mark", "file", "is_over", "key", "kind", "name", "owner", "sort")

    def __init__(
        self, file: RunningFile, kind: str, key: str, name: str, sort: Sort | None, owner: Work | None = None
    ) -> None:
        """`owner` is the work that the tasks and timers of this one belong to once it is over."""
        self.file = file
        self.kind = kind
        self.key = key
        self.name = name
        self.sort = sort
        self.owner = owner
        self.is_over = False
        self._outer: Work | None = None
        self._outer_mark: Work | None = None

    def as_json(self, run: int, *, may_be_blamed: bool = True) -> str:
        sort = f',"work":"{self.sort}"' if self.sort and may_be_blamed else ""
        thread = ',"off_main_thread":true' if self.file.is_off_main_thread else ""
        names = f'"kind":{quoted(self.kind)},"key":{quoted(self.key)},"name":{quoted(self.name)}'
        return f'{{"run":{run},{names}{sort}{thread}}}'

    def marked(self) -> Self:
        """Sets the mark. The code that follows may wait only through `watch_steps`, which must be given this work."""
        if self.sort and self.file.is_open:
            marks = _thread.marks
            self._outer_mark = marks.work
            marks.set(self)
        return self

    def mark_if_watched(self) -> None:
        """Sets the mark if something will clear it when the current task waits."""
        if _thread.marks.watched_task is asyncio.current_task():
            self.marked()

    def unmark(self) -> None:
        marks = _thread.marks
        if marks.work is self:
            marks.set(self._outer_mark)
        self._outer_mark = None

    def __enter__(self) -> None:
        self._outer = current_work.get()
        current_work.set(self)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.is_over = True
        # The garbage collector may end a block from any context.
        if current_work.get() is self:
            current_work.set(self._outer)
        self._outer = None

        self.unmark()
        if isinstance(error, SystemExit) and self.sort and self.file.is_open:
            _thread.marks.keep_for_exit(self)


class _Marks:
    """The mark of one thread."""

    __slots__ = ("_shown", "watched_task", "work")

    def __init__(self) -> None:
        # The innermost work whose first step is running.
        self.work: Work | None = None
        # The task whose running step will be followed by clearing its marks.
        self.watched_task: asyncio.Task[object] | None = None
        # The file whose mark is set.
        self._shown: RunningFile | None = None

    def set(self, work: Work | None) -> None:
        self.work = work
        if self._shown is not None:
            if self._shown.shows_exit and self._shown.is_open:
                return
            self._shown.clear_mark()

        self._shown = None if work is None else work.file
        if work is not None:
            work.file.set_mark(work.as_json(next(run_numbers)))

    def keep_for_exit(self, work: Work) -> None:
        """Shows the mark of `work` while its `SystemExit` unwinds the process."""
        if not work.file.shows_exit:
            outer = self.work
            self.set(work)
            self.work = outer
            work.file.shows_exit = True
            asyncio.get_running_loop().call_later(EXIT_S, self._forget_exit, work.file, context=Context())

    def _forget_exit(self, file: RunningFile) -> None:
        if file.is_open:
            file.shows_exit = False
            self.set(self.work)

    def begin_lone_step(self, task: asyncio.Task[object] | None) -> None:
        self.watched_task = task

    def end_lone_step(self) -> None:
        self.watched_task = None
        if self.work is not None:
            self.set(None)


class _Thread(threading.local):
    def __init__(self) -> None:
        self.marks = _Marks()


_thread = _Thread()


class _WatchedSteps(StepHooks):
    """Clears the marks that a step has set when that step ends."""

    __slots__ = ("_marks", "_outer_mark", "_outer_task", "_task", "_work")

    def __init__(self, work: Work | None) -> None:
        self._work = work
        self._marks = _thread.marks
        self._task = asyncio.current_task()

    def begin_step(self) -> None:
        marks = self._marks
        self._outer_mark = marks.work
        self._outer_task = marks.watched_task
        marks.watched_task = self._task

    def end_step(self) -> None:
        marks = self._marks
        marks.watched_task = self._outer_task
        if marks.work is not self._outer_mark:
            marks.set(self._outer_mark)
        if self._work is not None:
            self._work.unmark()
            self._work = None


def watch_steps(code: Awaitable[T], work: Work | None = None) -> Awaitable[T]:
    """Lets the blocks in `code` be marked. The mark of `work` is cleared when the first step ends."""
    return step_through(code if inspect.iscoroutine(code) else _awaited(code), _WatchedSteps(work))


async def _awaited(code: Awaitable[T]) -> T:
    """Not every awaitable has the methods that `step_through` calls."""
    return await code


def watch_next_step(task: asyncio.Task[object], wake: Callable[[], None]) -> None:
    """Calls `wake`, which must schedule a step of `task`, and lets the blocks in that step be marked.

    An event loop runs callbacks in the order in which they were scheduled, so these two surround the step.
    """
    marks = _thread.marks
    loop = task.get_loop()
    loop.call_soon(marks.begin_lone_step, task)
    wake()
    loop.call_soon(marks.end_lone_step)
