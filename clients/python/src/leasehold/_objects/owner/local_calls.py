"""Queues the calls for this process's own objects, without a trip to the holder.

Such a local call becomes a run, like one that the holder sends. The holder first hears of it in its commit. Only the
first attempt is made here. If that gives no result, the holder takes the call over, and answers or repeats it.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from contextvars import Context, copy_context
from typing import TYPE_CHECKING

from ..._core.channel import Message, failure
from ..._core.clock import now
from ..._core.stopwatch import current_stopwatch
from .outcomes import refusal_fields, result_outcome

if TYPE_CHECKING:
    from ..errors import ObjectError
    from .holds import Holds
    from .method_run import Run
    from .store import Store

# Further calls go through the holder, whose limits then apply.
MAX_LOCAL_CALLS = 1024
# A call must begin this long before its deadline, or a tenth of its timeout if that is less. The holder has the same rule.
LONGEST_MARGIN_S = 0.25


class LocalCall:
    __slots__ = ("_called", "_holds", "_line", "begin_by", "deadline", "ended", "id", "is_in_commit", "margin", "number")

    def __init__(self, number: int, line: Message, holds: Holds, ended: asyncio.Future[Message]) -> None:
        self.number = number
        self._line = line
        self._holds = holds
        # It gets the answer to the call, or a line of the type `tried` for the holder.
        self.ended = ended

        timeout = line["timeout_ms"] / 1000
        self._called = now()
        self.margin = min(timeout / 10, LONGEST_MARGIN_S)
        self.begin_by = self._called + timeout - self.margin
        # It is set once the call is found running after `begin_by`.
        self.deadline: float | None = None

        self.is_in_commit = False
        # The holder names it if the outcome of that commit is unknown.
        self.id: Message | None = None

    def may_begin(self) -> bool:
        """Ask once the object is loaded, since the list of held work is current only then."""
        return now() < self.begin_by and not self._holds.has_method(self._line["kind"], self._line["key"])

    def add_to_commit(self) -> Message:
        """The fields that name this call among the runs of a commit."""
        self.is_in_commit = True
        line = self._line
        return {"call": self.number, "method": line["method"], "timeout_ms": line["timeout_ms"], "age_us": self.age_us()}

    def age_us(self) -> int:
        return int((now() - self._called) * 1e6)

    def notice(self, tried: Message) -> Message:
        """The line that has the holder count this call."""
        fields = {name: self._line[name] for name in ("kind", "key", "method", "timeout_ms")}
        return {"type": "called", "tried": tried} | fields

    def answer(self, answer: Message) -> None:
        if not self.ended.done():
            self.ended.set_result(answer)

    def answer_unknown(self, why: str) -> None:
        line = self._line
        self.answer(failure("OUTCOME_UNKNOWN", f"{line['kind']} {line['key']!r}: the method may have run: {why}"))


class LocalCalls:
    def __init__(self, store: Store) -> None:
        self._store = store
        # Their numbers are negative, so that they differ from those of the holder's runs.
        self._numbers = itertools.count(-1, -1)
        self._open: dict[int, LocalCall] = {}
        # The calls that were made in this iteration of the event loop, each with the line of its run.
        self._due: list[tuple[LocalCall, Message]] = []
        # The context in which lines are read.
        self._context = Context()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf

    def connected(self) -> None:
        self._context = copy_context()

    def begin(self, line: Message) -> asyncio.Future[Message] | None:
        """Queues the call in `line`, and returns its `LocalCall.ended`. `None` if it must go through the holder."""
        store = self._store
        is_taken = store.channel.write is not None and "local_calls" in store.membership.features
        if not is_taken or len(self._open) >= MAX_LOCAL_CALLS:
            return None
        # The holder looks a key's outcome up, measures the time of a task's call, and refuses held work.
        is_held = store.holds.has_method(line["kind"], line["key"])
        if "idempotency_key" in line or current_stopwatch() is not None or is_held:
            return None
        assignment = store.membership.held(store.membership.shard_of(line["key"]))
        if assignment is None or not assignment.admits:
            return None

        loop = store.membership.loop
        call = LocalCall(next(self._numbers), line, store.holds, loop.create_future())
        self._open[call.number] = call
        if not self._due:
            # A method must not see its caller's context, since it would not on another process.
            loop.call_soon(self._queue_due, context=self._context)
        self._due.append((call, line | {"run": call.number, "epoch": assignment.epoch}))
        return call.ended

    def _queue_due(self) -> None:
        due = self._due
        self._due = []
        for call, line in due:
            self._look_at(call.begin_by)
            self._store.runs.receive(line, call)

    def note_id(self, line: Message) -> None:
        if call := self._open.get(line["call"]):
            call.id = line["id"]

    def end(self, call: LocalCall, run: Run | None, refusal: ObjectError | None) -> None:
        """`run` is `None` if the call was refused before it was queued."""
        del self._open[call.number]
        if not self._open:
            self._stop_timer()

        if refusal is not None:
            # Without the commit's id, a repeat could take effect a second time.
            if refusal.code == "OUTCOME_UNKNOWN" and call.is_in_commit and call.id is None:
                call.answer_unknown(refusal.message)
            self._report(call, run, refusal_fields(refusal))
            return

        assert run is not None
        if run.change is None:
            self._report(call, run, {"outcome": run.outcome})
            return

        call.answer({"type": "outcome", "outcome": run.outcome})
        if not run.is_committed:
            self._report(call, run, {"outcome": result_outcome("null")})

    def _report(self, call: LocalCall, run: Run | None, end: Message) -> None:
        """Has the holder take the call over, or only count it if its caller needs no answer."""
        elapsed_us = None if run is None else run.elapsed_us()
        tried = {"age_us": call.age_us(), "elapsed_us": elapsed_us, "id": call.id} | end
        if call.ended.done():
            self._store.channel.tell(call.notice(tried))
        else:
            call.answer({"type": "tried", "tried": tried})

    def _look_at(self, time: float) -> None:
        """Makes sure that deadlines are checked at `time`. One timer serves all calls."""
        if time < self._timer_at:
            self._stop_timer()
            self._timer_at = time
            self._timer = self._store.membership.loop.call_later(time - now(), self._check_deadlines)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._timer_at = math.inf

    def _check_deadlines(self) -> None:
        self._stop_timer()
        time = now()
        for call in list(self._open.values()):
            if time < call.begin_by:
                self._look_at(call.begin_by)
            elif call.deadline is None:
                # The margin counts from now, since the answer to its commit may be unread after a blocked event loop.
                call.deadline = time + call.margin
                self._look_at(call.deadline)
                self._store.runs.withdraw(call.number)
            elif time < call.deadline:
                self._look_at(call.deadline)
            else:
                call.answer_unknown("it has not ended within its timeout")
