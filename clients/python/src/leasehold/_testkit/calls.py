"""Carries out the calls of the code under test, as the real holder would.

A call waits until its shard is served, and is repeated through moves and after a commit with an unknown outcome. Its
outcome is stored with the commit, so that it has only one effect.
"""

from __future__ import annotations

import asyncio
import json
from decimal import Decimal

from .._core.assignment import Assignment
from .._core.channel import Message, failure
from .._objects.errors import TOO_LARGE_MARK
from .runner import RETRY_CODES, Runner, not_served
from .tables import Name, Tables, name_in

# A call that is withdrawn at its deadline waits a little for the executor to confirm that it has not run. The wait is
# counted in steps, so that one long pause of a busy machine cannot use it all up.
MARGIN_STEPS = 10
MARGIN_STEP_S = 0.01
# After an error with one of these codes, the call of a task's attempt is repeated, with a pause in real time.
OUTAGES = ("OUTCOME_UNKNOWN", "OVERLOADED", "STORE_UNAVAILABLE", "UNREACHABLE")
OUTAGE_PAUSE_S = 0.05
ATTEMPT_ENDED = ("ATTEMPT_ENDED", "the attempt has ended, or its task was cancelled or replaced")


def _outcome_answer(outcome: str) -> Message:
    error = json.loads(outcome).get("error")
    return {"type": "outcome", "outcome": outcome, "too_large": error is not None and _is_marked(error["message"])}


def _is_marked(message: str) -> bool:
    """Reads the mark of what is too large, as the real holder does."""
    return message.endswith(TOO_LARGE_MARK)


def _json_value(text: str) -> object:
    """Parses `text` for comparing. Each number is wrapped in a tuple, because `True == 1` in Python."""
    return json.loads(text, parse_int=lambda it: (Decimal(it),), parse_float=lambda it: (Decimal(it),))


class Calls:
    """The calls of one membership. Their deadlines use real time, not the testkit's clock."""

    def __init__(self, tables: Tables, runner: Runner) -> None:
        self.tables = tables
        self.runner = runner
        # The calls without an answer, in order of arrival.
        self.open: dict[PretendCall, None] = {}
        # The idempotency keys under which a call is running, each with its object and its method.
        self.running: set[tuple[Name, str, str]] = set()

    def receive(self, line: Message, of_attempt: set[PretendCall] | None = None) -> None:
        """Begins a call.

        If a task's attempt makes the call, `of_attempt` is that attempt's set of open calls. Such a call has no
        deadline, and stays in the set until it is answered.
        """
        call = PretendCall(self, line, of_attempt)
        self.open[call] = None
        call.try_to_start()

    def start_waiting(self) -> None:
        for call in list(self.open):
            call.try_to_start()

    def close(self) -> None:
        for call in self.open:
            call.cancel_timer()


class PretendCall:
    """Implements `runner.Job`."""

    def __init__(self, calls: Calls, line: Message, of_attempt: set[PretendCall] | None) -> None:
        self._calls = calls
        self._line = line
        self._of_attempt = of_attempt
        self._id = (name_in(line), line["method"], line["idempotency_key"]) if "idempotency_key" in line else None

        self._outcome: str | None = None
        self._run: int | None = None
        self._may_have_run = False
        self._is_late = False
        self._attempt_has_ended = False
        self._pauses = False
        # The assignment on which the call was last tried. A shard that is leaving gets only one try.
        self._tried: Assignment | None = None
        self._timer: asyncio.TimerHandle | None = None

        if of_attempt is None:
            self._timer = calls.runner.loop.call_later(line["timeout_ms"] / 1000, self._withdraw)
        else:
            of_attempt.add(self)

    def cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def end_attempt(self) -> None:
        """Ends a call whose task's attempt is over. From now on, no commit may complete the call."""
        self._attempt_has_ended = True
        if self._run is None:
            self._answer(failure(*ATTEMPT_ENDED))
        else:
            self._calls.runner.withdraw(self._run)

    def try_to_start(self) -> None:
        calls = self._calls
        line = self._line
        if self._run is not None or self._id in calls.running:
            return
        held = calls.runner.held(line["key"])
        if held is None or self._pauses:
            return
        if held.ending and (not line.get("holds") or held is self._tried):
            return

        outcome = self._outcome if self._id is None else calls.tables.result(*self._id)
        if outcome is not None:
            self._repeat(outcome)
            return

        if self._id is not None:
            calls.running.add(self._id)
        self._tried = held
        self._run = calls.runner.start(self, line, held.epoch, {"keep": self._may_have_run or self._id is not None})

    def _repeat(self, outcome: str) -> None:
        """Answers with the stored outcome of an earlier run."""
        calls = self._calls
        line = self._line
        if self._id is not None and _json_value(calls.tables.arguments[self._id]) != _json_value(line["args"]):
            method = f"{line['kind']}.{line['method']}"
            self._fail("INVALID_ARGUMENT", f"{method}: the idempotency key was used before with other arguments")
        else:
            self._answer(_outcome_answer(outcome))

    def is_wanted(self) -> bool:
        return not self._attempt_has_ended

    def committed(self, outcome: str) -> None:
        self._outcome = outcome
        if self._id is not None:
            self._calls.tables.keep_result(*self._id, outcome)
            self._calls.tables.arguments[self._id] = self._line["args"]

    def ran(self, line: Message) -> None:
        """Handles the end of a run. Unless the call is answered here, `try_to_start` runs it again."""
        self._run = None
        if self._id is not None:
            self._calls.running.remove(self._id)

        if "outcome" in line:
            self._answer(_outcome_answer(line["outcome"]))
        elif self._attempt_has_ended:
            self._answer(failure(*ATTEMPT_ENDED))
        elif self._of_attempt is not None and line["code"] in OUTAGES:
            self._pauses = True
            self._timer = self._calls.runner.loop.call_later(OUTAGE_PAUSE_S, self._end_pause)
        elif line["code"] == "OUTCOME_UNKNOWN" and not self._may_have_run and not self._is_late:
            self._may_have_run = True
        elif line["code"] not in RETRY_CODES:
            self._fail(line["code"], line["message"])
        elif self._is_late:
            self._fail("UNREACHABLE", line["message"])

    def _end_pause(self) -> None:
        self._pauses = False
        self.try_to_start()

    def _withdraw(self) -> None:
        """Ends the call, because its deadline has come."""
        runner = self._calls.runner
        self._is_late = True
        if self._run is not None:
            runner.withdraw(self._run)
            self._wait_for_refusal(MARGIN_STEPS)
        elif self._id in self._calls.running:
            self._fail("OUTCOME_UNKNOWN", "another call under this idempotency key was still running at the deadline")
        else:
            self._fail("UNREACHABLE", not_served(self._line))

    def _wait_for_refusal(self, steps: int) -> None:
        if steps:
            self._timer = self._calls.runner.loop.call_later(MARGIN_STEP_S, self._wait_for_refusal, steps - 1)
        else:
            self._fail("OUTCOME_UNKNOWN", "the method was still running at the call's deadline")

    def _fail(self, code: str, why: str) -> None:
        answer = failure("OUTCOME_UNKNOWN" if self._may_have_run else code, why)
        self._answer(answer | {"too_large": _is_marked(why)})

    def _answer(self, answer: Message) -> None:
        self.cancel_timer()
        if self._of_attempt is not None:
            self._of_attempt.discard(self)
        if self in self._calls.open:
            del self._calls.open[self]
            self._calls.runner.reply(self._line, answer)
