"""M2: carries out the calls of the code under test, with one effect each, through moves and unknown commits."""

from __future__ import annotations

import asyncio
import json
import logging
from decimal import Decimal

from .._core.assignment import Assignment
from .._core.channel import Message, failure
from .runner import PASSING, Runner, not_served
from .tables import Name, Tables, name_in

log = logging.getLogger("leasehold")

# How long a call that was withdrawn at its deadline waits to hear that it has not run.
# It waits in steps, so that one pause of a busy machine cannot use it up.
MARGIN_STEPS, MARGIN_STEP_S = 10, 0.01
# The call of an attempt is repeated after these, with a pause in real time.
OUTAGES, OUTAGE_PAUSE_S = ("OUTCOME_UNKNOWN", "OVERLOADED", "STORE_UNAVAILABLE", "UNREACHABLE"), 0.05
ATTEMPT_ENDED = ("ATTEMPT_ENDED", "the attempt has ended, or its task was cancelled or replaced")


def _json_value(text: str) -> object:
    """Numbers are wrapped, because Python takes `true` for 1."""
    return json.loads(text, parse_int=lambda it: (Decimal(it),), parse_float=lambda it: (Decimal(it),))


class Calls:
    """It belongs to one membership. Deadlines go by real time."""

    def __init__(self, tables: Tables, runner: Runner) -> None:
        self.tables, self.runner = tables, runner
        # Those without an answer, in order of arrival.
        self.open: dict[PretendCall, None] = {}
        # The idempotency keys that have a run.
        self.running: set[tuple[Name, str, str]] = set()
        # The methods whose idempotency keys were reused with other arguments.
        self.warned: set[str] = set()

    def receive(self, line: Message, of_attempt: set[PretendCall] | None = None) -> None:
        """The call of a task's attempt has no deadline, and is in `of_attempt` until it is answered."""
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
        self._calls, self._line, self._of_attempt = calls, line, of_attempt
        self._id = (name_in(line), line["method"], line["idempotency_key"]) if "idempotency_key" in line else None
        self._outcome: str | None = None
        self._run: int | None = None
        self._may_have_run = self._is_late = self._attempt_has_ended = self._pauses = False
        # Where it was last tried. A shard that is leaving gets one attempt.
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
        """J2: from now on, no commit completes it."""
        self._attempt_has_ended = True
        if self._run is None:
            self._answer(failure(*ATTEMPT_ENDED))
        else:
            self._calls.runner.withdraw(self._run)

    def try_to_start(self) -> None:
        calls, line = self._calls, self._line
        if self._run is not None or self._id in calls.running or (held := calls.runner.held(line["key"])) is None:
            return
        if self._pauses or held.ending and (not line.get("holds") or held is self._tried):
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
        calls, line = self._calls, self._line
        if self._id is not None and _json_value(calls.tables.arguments[self._id]) != _json_value(line["args"]):
            method = f"{line['kind']}.{line['method']}"
            why = f"{method}: the idempotency key was used before with other arguments"
            if calls.tables.strict_idempotency:
                self._fail("INVALID_ARGUMENT", why)
                return
            if method not in calls.warned:
                calls.warned.add(method)
                log.warning("%s, so the call gets the first outcome. strict_idempotency refuses such calls", why)
        self._answer({"type": "outcome", "outcome": outcome})

    def is_wanted(self) -> bool:
        return not self._attempt_has_ended

    def committed(self, outcome: str) -> None:
        self._outcome = outcome
        if self._id is not None:
            self._calls.tables.keep_result(*self._id, outcome)
            self._calls.tables.arguments[self._id] = self._line["args"]

    def ran(self, line: Message) -> None:
        self._run = None
        if self._id is not None:
            self._calls.running.remove(self._id)
        if "outcome" in line:
            self._answer({"type": "outcome", "outcome": line["outcome"]})
        elif self._attempt_has_ended:
            self._answer(failure(*ATTEMPT_ENDED))
        elif self._of_attempt is not None and line["code"] in OUTAGES:
            self._pauses, self._timer = True, self._calls.runner.loop.call_later(OUTAGE_PAUSE_S, self._end_pause)
        elif line["code"] == "OUTCOME_UNKNOWN" and not self._may_have_run and not self._is_late:
            self._may_have_run = True
        elif line["code"] not in PASSING:
            self._fail(line["code"], line["message"])
        elif self._is_late:
            self._fail("UNREACHABLE", line["message"])

    def _end_pause(self) -> None:
        self._pauses = False
        self.try_to_start()

    def _withdraw(self) -> None:
        runner, self._is_late = self._calls.runner, True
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
        self._answer(failure("OUTCOME_UNKNOWN" if self._may_have_run else code, why))

    def _answer(self, answer: Message) -> None:
        self.cancel_timer()
        if self._of_attempt is not None:
            self._of_attempt.discard(self)
        if self in self._calls.open:
            del self._calls.open[self]
            self._calls.runner.reply(self._line, answer)
