"""Sends `run` lines to the executor under test, and remembers the call or message that each belongs to."""

import itertools
from typing import Protocol

from .._core.assignment import Assignment
from .._core.channel import Message
from .._core.member import Member
from .._objects.owner.store import Store

# After a `ran` with one of these codes nothing was stored, and the holder simply tries again.
RETRY_CODES = ("NOT_MINE", "TURN_CANCELLED", "VERSION_CONFLICT", "WITHDRAWN")


class Job(Protocol):
    """A call or a message."""

    def is_wanted(self) -> bool:
        """Whether a commit may still complete it."""

    def committed(self, outcome: str) -> None:
        """A commit has completed it."""

    def ran(self, line: Message) -> None:
        """The job's run has ended with the line `ran`."""


class Runner:
    """Talks to the executor during one membership."""

    def __init__(self, member: Member, store: Store) -> None:
        self._member = member
        self._store = store
        self.loop = member.loop
        self.changes = member.changes
        self._numbers = itertools.count(1)
        self.jobs: dict[int, Job] = {}

    def held(self, key: str) -> Assignment | None:
        """The assignment of `key`, if its shard is loaded under a valid lease. The shard may be leaving."""
        assignment = self._member.assignments.get(self._store.membership.shard_of(key))
        if assignment is None or not assignment.time_left():
            return None
        return assignment if assignment.admits or assignment.ending else None

    def missing_shard(self, key: str) -> str | None:
        """A name for the shard that `key` waits for, or `None` if that shard admits calls."""
        if not self._member.serving:
            return "any shard"
        assignment = self.held(key)
        return None if assignment and assignment.admits else f"shard {self._store.membership.shard_of(key)}"

    def waits_for_quota(self, attempt: int) -> bool:
        stopwatch = self._store.stopwatches.of_attempt(attempt)
        return stopwatch is not None and stopwatch.quota_waits > 0

    def epoch_of(self, key: str) -> int:
        return self._member.assignments[self._store.membership.shard_of(key)].epoch

    def start(self, job: Job, of: Message, epoch: int, fields: Message) -> int:
        """Starts a run of the call or the message `of`, and returns the run's number."""
        number = next(self._numbers)
        self.jobs[number] = job
        line = {name: of[name] for name in ("kind", "key", "method", "args", "holds", "trace") if name in of}
        self.tell(line | fields | {"type": "run", "run": number, "epoch": epoch})
        return number

    def tell(self, line: Message) -> None:
        self._store.receive(line)

    def withdraw(self, number: int) -> None:
        self.tell({"type": "withdraw", "run": number})

    def reply(self, request: Message, answer: Message) -> None:
        self.tell(answer | {"to": request["line"]})


def message_with_causes(error: Message) -> str:
    return ": ".join([error["message"], *error.get("causes", ())])


def not_served(request: Message) -> str:
    return f"{request['kind']} {request['key']!r}: the test has not assigned its shard"
