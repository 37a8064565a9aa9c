"""The testkit's tasks. It begins their attempts, counts their tries, and sends `then` or `on_failure` as timers.

A definition's `limit` is its number of slots, and each running attempt takes one. An attempt that has been told to stop
is called signalled. It keeps its slot until its function ends, or for `SIGNALLED_SLOT_S` at most.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import secrets
from collections import Counter
from collections.abc import Hashable
from dataclasses import dataclass, field

from .._core.channel import Message, failure
from .._objects.values.binary import escapes_to_marks, marks_to_escapes
from .calls import ATTEMPT_ENDED, Calls, PretendCall
from .names import Names
from .outbox import Outbox
from .outputs import Output, Outputs
from .runner import Runner, message_with_causes
from .tables import Name, Tables, name_in, next_pause
from .timetable import Timetable

MAX_ATTEMPTS = 16_384
# How long a function that ignores the signal to stop keeps its slot, in real time.
SIGNALLED_SLOT_S = 10.0


@dataclass(eq=False)
class StoredTask:
    send: Message
    id: str
    output: Output | None
    attempts: int = 0
    used_tries: int = 0
    pause: int = 0

    @property
    def definition_id(self) -> tuple[str, str]:
        """The kind and the name of the task's definition."""
        return self.send["kind"], self.send["method"]

    def __str__(self) -> str:
        return f"the task {'.'.join(self.definition_id)} of {self.send['key']!r}"


@dataclass(eq=False)
class Attempt:
    number: int
    task: StoredTask
    # When the attempt times out, on the testkit's clock.
    deadline: int
    # The attempt's calls that have no answer yet.
    calls: set[PretendCall] = field(default_factory=set)


class Tasks:
    """The tasks of all objects. Tasks outlive memberships, and attempts do not."""

    _runner: Runner
    _calls: Calls

    def __init__(self, tables: Tables, outbox: Outbox, outputs: Outputs) -> None:
        self._tables = tables
        self._outbox = outbox
        self._outputs = outputs
        self._timetable = Timetable(self._obstacle_of)
        self._names = Names[StoredTask]()
        self._definitions: dict[tuple[str, str], Message] = {}
        self._numbers = itertools.count(1)
        # Every attempt that has a slot, by number. Each is also in `_current` or in `_signalled`.
        self._attempts: dict[int, Attempt] = {}
        self._current: dict[StoredTask, Attempt] = {}
        self._signalled: dict[Attempt, asyncio.TimerHandle] = {}
        self._used_slots = Counter[tuple[str, str]]()

    def connect(self, runner: Runner, calls: Calls) -> None:
        self._runner = runner
        self._calls = calls
        self._definitions = {}

    def disconnect(self) -> None:
        self.interrupt()
        for attempt in list(self._signalled):
            self._free_slot(attempt)

    def define(self, line: Message) -> None:
        self._definitions[line["kind"], line["task"]] = line

    def calls_ended_by(self, commit: Message) -> set[PretendCall]:
        attempts = (self._current.get(task) for task in self._names.ended_by(commit))
        return {call for attempt in attempts if attempt for call in attempt.calls}

    def commit(self, commit: Message) -> None:
        for task in self._names.ended_by(commit):
            self._remove(task, "cancelled")
            self._timetable.remove(task)
            if task in self._current:
                self._stop(self._current[task], "replaced")

        outputs = self._outputs.commit(commit)
        for send in commit.get("sends", ()):
            if not send.get("task"):
                continue
            task_id = send.get("id") or str(1 + secrets.randbits(62))
            task = StoredTask(send, task_id, outputs.get(task_id))
            self._names.add(task, name_in(commit), task.send.get("name"))
            self._timetable.add(task, task.send.get("at", self._tables.unix_ms))

    def interrupt(self, owner: Name | None = None) -> int:
        """Stops the attempts of one object, or of all. Their tasks are due again at once."""
        attempts = [it for it in self._current.values() if owner in (None, name_in(it.task.send))]
        for attempt in attempts:
            self._stop(attempt, "given_back")
            self._timetable.add(attempt.task, self._tables.unix_ms)
        return len(attempts)

    def is_idle(self) -> bool:
        """Whether no attempt is about to begin."""
        if self._timetable.has_due(self._tables.unix_ms):
            return False
        return not any(self._timetable.waits_for(it.task.definition_id) for it in self._signalled)

    def running(self) -> StoredTask | None:
        """A task whose function can end without a further step of the test, if there is one."""
        return next((task for task, it in self._current.items() if not self._waits_for_owner(it)), None)

    def next_time(self) -> int | None:
        deadlines = (it.deadline for it in self._current.values() if not self._is_held_back(it))
        return min((it for it in (self._timetable.next_time(), *deadlines) if it is not None), default=None)

    def clock_moved(self, by: int) -> None:
        """Times out the attempts that are past their deadline.

        If an attempt is waiting for its shard or for a quota, its deadline moves with the clock instead.
        """
        for attempt in list(self._current.values()):
            if self._is_held_back(attempt):
                attempt.deadline += by
            elif attempt.deadline <= self._tables.unix_ms:
                self._stop(attempt, "timeout")
                timeout_ms = self._definitions[attempt.task.definition_id]["timeout_ms"]
                self._use_try(attempt.task, "Timeout", f"it has not ended within {timeout_ms} ms")

    def start_due(self) -> None:
        for task in self._timetable.take_due(self._tables.unix_ms):
            send = task.send
            number = next(self._numbers)
            deadline = self._tables.unix_ms + self._definitions[task.definition_id]["timeout_ms"]
            self._attempts[number] = self._current[task] = Attempt(number, task, deadline)
            self._used_slots[task.definition_id] += 1
            task.attempts += 1
            if task.output and task.attempts > 1:
                task.output.restart(task.attempts)

            line = {"type": "attempt", "attempt": number, "task": send["method"], "id": task.id, "count": task.attempts}
            self._runner.tell(line | {it: send[it] for it in ("kind", "key", "args", "name", "trace") if it in send})

    def call(self, line: Message) -> None:
        attempt = self._attempts.get(line["attempt"])
        if attempt is None or attempt in self._signalled:
            self._runner.reply(line, failure(*ATTEMPT_ENDED))
        else:
            kind, key = name_in(attempt.task.send)
            self._calls.receive(line | {"kind": kind, "key": key}, attempt.calls)

    def emit(self, line: Message) -> None:
        attempt = self._attempts.get(line["attempt"])
        answer = {"type": "emitted"}
        if attempt is None or attempt in self._signalled:
            answer = failure(*ATTEMPT_ENDED)
        elif attempt.task.output:
            attempt.task.output.add(line["items"])
        if "line" in line:
            self._runner.reply(line, answer)

    def done(self, line: Message) -> None:
        if (attempt := self._attempts.get(line["attempt"])) is None:
            return
        if attempt not in self._signalled:
            self._end(attempt)
            self._apply_outcome(attempt.task, line)
        self._free_slot(attempt)

    def _apply_outcome(self, task: StoredTask, done: Message) -> None:
        if "outcome" not in done:
            self._tables.note_failure(f"{task} cannot begin: {done['code']}: {done['message']}")
            self._back_off(task)
        elif "result" in (outcome := json.loads(escapes_to_marks(done["outcome"]))):
            self._remove(task, "succeeded")
            self._send_end(task, self._definitions[task.definition_id].get("then"), outcome["result"])
        elif rejected := outcome.get("rejected"):
            self._give_up(task, "Rejected", rejected["message"], rejected["code"])
        else:
            self._use_try(task, outcome["error"]["name"], message_with_causes(outcome["error"]))

    def _use_try(self, task: StoredTask, error: str, message: str) -> None:
        task.used_tries += 1
        if task.used_tries < self._definitions[task.definition_id]["tries"]:
            self._back_off(task)
        else:
            self._give_up(task, error, message, None)

    def _back_off(self, task: StoredTask) -> None:
        task.pause = next_pause(task.pause)
        self._timetable.add(task, self._tables.unix_ms + task.pause)

    def _give_up(self, task: StoredTask, error: str, message: str, code: str | None) -> None:
        method = self._definitions[task.definition_id].get("on_failure")
        if method is None:
            self._tables.note_failure(f"{task} failed: {error}: {message}")
        failed = {"id": task.id, "name": task.send.get("name"), "error": error, "message": message, "code": code}
        self._remove(task, "failed", failed)
        self._send_end(task, method, failed)

    def _remove(self, task: StoredTask, status: str, failed: Message | None = None) -> None:
        self._names.remove(task)
        if task.output:
            task.output.end(self._tables.unix_ms, status, failed)

    def _send_end(self, task: StoredTask, method: str | None, argument: object) -> None:
        """Sends `argument` to the task's `then` or `on_failure`, if it has that `method`."""
        if method is not None:
            args = marks_to_escapes(json.dumps([argument], ensure_ascii=False, separators=(",", ":")))
            self._outbox.add(
                name_in(task.send), task.send | {"method": method, "args": args, "at": self._tables.unix_ms}
            )

    def _stop(self, attempt: Attempt, why: str) -> None:
        self._runner.tell({"type": "stop_attempt", "attempt": attempt.number, "why": why})
        self._signalled[attempt] = self._runner.loop.call_later(SIGNALLED_SLOT_S, self._abandon, attempt)
        self._end(attempt)

    def _end(self, attempt: Attempt) -> None:
        del self._current[attempt.task]
        for call in list(attempt.calls):
            call.end_attempt()

    def _abandon(self, attempt: Attempt) -> None:
        self._free_slot(attempt)
        self.start_due()
        self._runner.changes.notify()

    def _free_slot(self, attempt: Attempt) -> None:
        del self._attempts[attempt.number]
        self._used_slots[attempt.task.definition_id] -= 1
        if timer := self._signalled.pop(attempt, None):
            timer.cancel()

    def _is_held_back(self, attempt: Attempt) -> bool:
        return self._waits_for_owner(attempt) or self._runner.waits_for_quota(attempt.number)

    def _waits_for_owner(self, attempt: Attempt) -> bool:
        return bool(attempt.calls and self._runner.missing_shard(attempt.task.send["key"]))

    def _obstacle_of(self, task: StoredTask) -> Hashable:
        limit = self._definitions.get(task.definition_id, {"limit": 0})["limit"]
        is_full = self._used_slots[task.definition_id] >= limit or len(self._attempts) >= MAX_ATTEMPTS
        return self._runner.missing_shard(task.send["key"]) or (task.definition_id if is_full else None)
