"""Runs the functions of tasks.

The holder starts each attempt with a line, may ask to stop it, and gets one `attempt_done` for it. An attempt belongs
to this process and not to a shard, so it has no turn, and a hand-over does not wait for it.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any

from ..._core.caller import without_caller
from ..._core.channel import Message
from ..._core.stopwatch import Stopwatch
from ..._core.tasks import start_task
from ..caller.task import Task
from ..errors import AttemptEnded, ObjectError, Rejected
from ..scheduler import Job
from ..tracing import attempt_span
from .evidence import task_evidence_fields
from .outcomes import error_outcome, refusal_fields, result_outcome
from .threads import Threads

if TYPE_CHECKING:
    from ..definitions.task import TaskDefinition
    from .store import Store

log = logging.getLogger("leasehold")

WHY_STOPPED = {
    "replaced": "it was cancelled or replaced, or its object was deleted",
    "timeout": "it has outlasted its timeout",
    # The attempt was interrupted, as when this process stops. Its task starts again.
    "given_back": "it was given back, and begins again",
}


class Attempts:
    """The attempts in this process. The holder limits how many run, counts their tries and enforces their timeouts."""

    def __init__(self, store: Store) -> None:
        self._store = store
        # The attempts of this connection that have no answer yet, by number.
        self._open: dict[int, tuple[Task, asyncio.Task[Message]]] = {}
        # All attempts that run, including those of earlier connections.
        self.running: set[asyncio.Task[Message]] = set()
        self._context = Context()
        self._threads: defaultdict[object, Threads] = defaultdict(Threads)

    def connected(self) -> None:
        # Attempts run in the context in which the process joined. They must not use the context in which their line is
        # read, because that context may belong to the turn that started the task.
        self._context = without_caller()
        for kind in list(self._store.kinds.values()):
            for definition in list(kind.tasks.values()):
                self.announce(definition)

    def announce(self, definition: TaskDefinition[*tuple[Any, ...]]) -> None:
        """Tells the holder that this process can run the task."""
        self._store.channel.tell(definition._announcement)

    def disconnected(self) -> None:
        for number in self._open:
            self.stop(number, "the connection to the holder has ended")
        self._open.clear()

    def stopwatches(self) -> dict[int, Stopwatch | None]:
        """The stopwatch of each attempt that has no answer yet. `None` before its function begins, and after it ends."""
        return {number: self._store.stopwatches.of_attempt(number) for number in self._open}

    def begin(self, line: Message) -> None:
        task = Task(self._store.requests, line)
        work = start_task(self._run_when_there_is_time(task, line), context=self._context.copy())
        self._open[line["attempt"]] = (task, work)
        self.running.add(work)
        work.add_done_callback(partial(self._answer, line["attempt"], task))

    def stop(self, number: int, why: str) -> None:
        """Cancels an attempt, but only once, so that a second cancellation cannot interrupt the function's cleanup."""
        if number in self._open:
            task, work = self._open[number]
            if not task.has_ended:
                task._end(WHY_STOPPED.get(why, why))
                work.cancel(task._why_ended)

    async def _run_when_there_is_time(self, task: Task, line: Message) -> Message:
        kind = self._store.kinds.get(line["kind"])
        if kind is None or (definition := kind.tasks.get(line["task"])) is None:
            why = f"the owner's release lacks the task {line['kind']}.{line['task']}"
            return refusal_fields(ObjectError("UNKNOWN_METHOD", why))

        job = Job(self._store.scheduler, definition, None)
        while not job.may_run():
            await job.wait()

        with self._store.stopwatches.running("attempt_ms", line["attempt"]) as stopwatch:
            task._definition = definition
            task._held_back = stopwatch.paused

            def in_thread(*arguments: object) -> Awaitable[Any]:
                return self._threads[definition].run(task, partial(definition.function, *arguments), stopwatch)

            function = definition.function if inspect.iscoroutinefunction(definition.function) else in_thread
            with self._store.work(kind.name, task.key, definition.name):
                fields = await job.run(stopwatch.time(_run(definition, function, task, line)))

        if stopwatch.has_lost_slots:
            return fields | {"lost_slots": True}
        return fields

    def _answer(self, number: int, task: Task, work: asyncio.Task[Message]) -> None:
        self.running.discard(work)
        if work.cancelled():
            fields = refusal_fields(ObjectError("WITHDRAWN", "it was stopped before it began"))
        elif isinstance(work.exception(), SystemExit | KeyboardInterrupt):
            return  # The process is ending. The holder gets no answer, and counts a crash.
        else:
            fields = work.result()
        if self._open.get(number) == (task, work):
            del self._open[number]
            self._store.channel.tell({"type": "attempt_done", "attempt": number} | fields)


async def _run(
    definition: TaskDefinition[*tuple[Any, ...]], function: Callable[..., Any], task: Task, line: Message
) -> Message:
    """Runs the task's function, and returns the fields of `attempt_done`."""
    try:
        arguments = definition._signature.arguments(line["args"], is_stored=True)
    except ObjectError as refusal:
        return refusal_fields(refusal)

    try:
        with attempt_span(line):
            result = await function(task, *arguments)
            return {"outcome": result_outcome(definition._encode_result(task.key, result))}
    except GeneratorExit:
        raise
    except BaseException as raised:
        # `SystemExit` and `KeyboardInterrupt` end the process, unless the function ran in a thread.
        if isinstance(raised, SystemExit | KeyboardInterrupt) and function is definition.function:
            raise

        error = _sole_error(raised)
        was_stopped = task.has_ended and isinstance(error, asyncio.CancelledError)
        if not was_stopped and not isinstance(error, Rejected | AttemptEnded):
            log.exception("%s failed", task)
        return {"outcome": error_outcome(error, None if was_stopped else task_evidence_fields)}
    finally:
        task._end("its function is over")


def _sole_error(error: BaseException) -> BaseException:
    """Unwraps groups of one error. A `TaskGroup` wraps even a single error, which would hide a rejection."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error
