"""Looks at a blocked event loop from a thread, and writes down whose code it runs, and where."""

import asyncio
import gc
import itertools
import json
import logging
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context
from traceback import walk_stack
from types import FrameType

from ..caller import current
from .nudge import Nudge, can_nudge
from .running_file import RunningFile
from .work import current_work, run_numbers

log = logging.getLogger("leasehold")

# The event loop notes this often that it runs. It counts as blocked once its last note is `BLOCKED_S` old.
BEAT_S = 0.1
BLOCKED_S = 0.5
# The thread looks a little more often than it would be nudged, so that it gets no signal while it can run.
LOOK_S = 0.2
NUDGE_S = 0.25
# Each signal puts a byte into the event loop's wake-up socket. That holds about 270, and must keep room for a SIGTERM.
MAX_NUDGED_S = 30.0
MAX_FRAMES = 24
MAX_TEXT_CHARS = 200


class Sampler:
    """Start and stop it on the event loop."""

    def __init__(self, file: RunningFile) -> None:
        self._file = file
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._thread = threading.Thread(target=self._run, name="leasehold-sampler", daemon=True)
        self._stopped = threading.Event()
        self._nudge: Nudge | None = None
        self._numbers = itertools.count(1)
        self._beat_at = time.monotonic()
        # What tells the last sampled step from any other, and the number that it was given.
        self._step: object = None
        self._run_number = 0

    def start(self) -> None:
        """Raises `RuntimeError` if no thread can be started."""
        self._thread.start()
        self._beat()
        if _has_gil() and can_nudge() and self._thread.native_id is not None:
            try:
                self._nudge = Nudge(self._thread.native_id, NUDGE_S, lambda: self._blocked_for() < MAX_NUDGED_S)
            except OSError as error:
                log.warning("no timer, so the log cannot name a regular expression that blocks the loop: %s", error)

    def stop(self) -> None:
        self._timer.cancel()
        self._stopped.set()
        self._thread.join()
        if self._nudge is not None:
            self._nudge.close()

    def after_fork(self) -> None:
        """Runs in the child, which has inherited neither the thread nor the kernel's timer."""
        self._timer.cancel()
        if self._nudge is not None:
            self._nudge.release_signal()

    def _beat(self) -> None:
        self._beat_at = time.monotonic()
        self._timer = self._loop.call_later(BEAT_S, self._beat, context=Context())

    def _blocked_for(self) -> float:
        return time.monotonic() - self._beat_at

    def _run(self) -> None:
        # The application's signals must go to its own threads.
        signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals() - {signal.SIGURG})
        while not self._stopped.wait(LOOK_S):
            if self._nudge is not None:
                self._nudge.postpone()
            if self._blocked_for() >= BLOCKED_S and self._loop.is_running():
                self._file.set_sample(self._sample())

    def _sample(self) -> str:
        fields: dict[str, object] = {"number": next(self._numbers)}
        # Without a GIL, the event loop's thread would change its frames and its context while they are read.
        if _has_gil():
            with _no_collection():
                fields |= self._look_at_loop()

        if not self._file.shows_exit and (mark := self._file.mark):
            fields["running"] = json.loads(mark)
        return json.dumps(fields, ensure_ascii=False)

    def _look_at_loop(self) -> dict[str, object]:
        frames = _frames_of(self._loop_thread)
        fields: dict[str, object] = {"stack": "\n".join(_stack_lines(frames))}

        task = asyncio.current_task(self._loop)
        step, context = _running_callback(frames) if task is None else (task, _context_of(task))
        if (caller := context.get(current)) and (key := caller.key_for_log()):
            fields["request"] = key[:MAX_TEXT_CHARS]
        if running := self._running(step, context):
            fields["running"] = json.loads(running)
        return fields

    def _running(self, step: object, context: Context) -> str | None:
        """The JSON text of the work that `context` belongs to. `step` is the task or the callback that runs in it."""
        work = context.get(current_work)
        if work is None or work.file is not self._file:
            return None
        if work.is_over and work.owner is not None:
            work = work.owner

        # Each step gets a number of its own, so that a crowd of short steps of one work does not look like a long one.
        if self._step != (seen := (id(step), work, self._beat_at)):
            self._step = seen
            self._run_number = next(run_numbers)
        return work.as_json(self._run_number, may_be_blamed=not work.is_over)


def _has_gil() -> bool:
    return sys.version_info < (3, 13) or sys._is_gil_enabled()


@contextmanager
def _no_collection() -> Iterator[None]:
    """Keeps Python 3.11 from collecting garbage at an allocation. Later versions do so only between two instructions.

    A collection runs finalizers. Before 3.11.12, those can deadlock on the lock that `sys._current_frames` holds. They
    can also let the event loop's thread go on while one of its frames is half read.
    """
    if sys.version_info >= (3, 12):
        yield
        return

    # Libraries switch `gc.disable` on and off, and would put back our setting in place of the application's.
    threshold = gc.get_threshold()[0]
    gc.set_threshold(0)
    try:
        yield
    finally:
        if gc.get_threshold()[0] == 0:
            gc.set_threshold(threshold)


def _frames_of(thread: int) -> list[FrameType]:
    """The frames of `thread`, the innermost first, without those of a nudge."""
    frames: list[FrameType] = []
    if innermost := sys._current_frames().get(thread):
        for frame, _ in walk_stack(innermost):
            frames.append(frame)
            if frame.f_code is Nudge.handle_signal.__code__:
                frames.clear()
    return frames


def _stack_lines(frames: list[FrameType]) -> list[str]:
    lines = (f"{it.f_code.co_qualname} ({it.f_code.co_filename}:{it.f_lineno})" for it in frames[:MAX_FRAMES])
    return [line[-MAX_TEXT_CHARS:] for line in lines]


def _context_of(task: asyncio.Task[object]) -> Context:
    if sys.version_info >= (3, 12):
        return task.get_context()
    # Python 3.11 shows a task's context only to the garbage collector, as the first thing that the task refers to.
    return next((it for it in gc.get_referents(task) if isinstance(it, Context)), Context())


def _running_callback(frames: list[FrameType]) -> tuple[object, Context]:
    """The timer or callback that asyncio runs, and its context. That is empty under uvloop, which does not show it."""
    for inner, frame in itertools.pairwise(frames):
        if frame.f_code is asyncio.Handle._run.__code__:
            # Our own timers serve all keys, in the context of whichever has started them.
            if inner.f_globals.get("__name__", "").startswith("leasehold."):
                break
            if (handle := frame.f_locals.get("self")) is not None:
                return handle, handle._context
    return None, Context()
