"""M8-M10: the testkit's messages and timers. Each runs when it is due, and its sender and receiver are served here."""

from __future__ import annotations

import json
import logging
from collections import Counter
from collections.abc import Iterator

from .._core.channel import Message
from .._core.errors import LeaseholdError
from .runner import PASSING, Runner
from .tables import MIN_BACKOFF_MS, Name, Tables, name_in, next_pause

log = logging.getLogger("leasehold")

MAX_BACKLOG, MAX_SPARE_BACKLOG = 1000, 10_000
MAX_FOR_ONE_RECEIVER = 128

# A sender with the receiver of its messages, or with `None` for its timers.
Queue = tuple[Name, Name | None]


def _queue_of(sender: Name, send: Message) -> Queue:
    return sender, None if "at" in send else name_in(send)


class Outbox:
    """What it holds outlives memberships."""

    _runner: Runner

    def __init__(self, tables: Tables) -> None:
        self.tables = tables
        self._queues: dict[Queue, dict[Stored, None]] = {}
        # The deliveries that are under way, each with the number of its run.
        self.running: dict[Stored, int] = {}
        # The first failure that no step of the test has raised yet.
        self.failure: LeaseholdError | None = None

    def connect(self, runner: Runner) -> None:
        self._runner, self.running = runner, {}

    def raise_failure(self) -> None:
        """M13."""
        failure, self.failure = self.failure, None
        if failure is not None:
            raise failure

    def overflow(self, commit: Message) -> str | None:
        """Why the commit would make a pair's backlog too long, if it would."""
        sender, added = name_in(commit), Counter[Queue]()
        for send in commit.get("sends", ()):
            queue, most = _queue_of(sender, send), MAX_SPARE_BACKLOG if send.get("spare") else MAX_BACKLOG
            added[queue] += 1
            if "at" not in send and len(self._queues.get(queue, ())) + added[queue] > most:
                return f"{most} of its messages to {send['kind']} {send['key']!r} wait already"
        return None

    def commit(self, commit: Message) -> None:
        sender, sends = name_in(commit), commit.get("sends", ())
        ended = {*commit.get("cancels", ()), *(send["name"] for send in sends if "name" in send)}
        for timer in list(self._queues.get((sender, None), ())):
            if commit.get("delete") or timer.send.get("name") in ended:
                self.remove(timer)
                if timer in self.running:
                    self._runner.withdraw(self.running[timer])
        for send in sends:
            stored = Stored(self, sender, send)
            self._queues.setdefault(stored.queue, {})[stored] = None

    def holds(self, stored: Stored) -> bool:
        return stored in self._queues.get(stored.queue, ())

    def remove(self, stored: Stored) -> None:
        del self._queues[stored.queue][stored]
        if not self._queues[stored.queue]:
            del self._queues[stored.queue]

    def is_idle(self) -> bool:
        return not self.running and not self._due()

    def next_time(self) -> int | None:
        """When the clock next makes something due."""
        return min((it.time for it in self._waiting() if it.time > self.tables.unix_ms), default=None)

    def start_due(self) -> None:
        receivers = Counter(name_in(it.send) for it in self.running)
        for stored in self._due():
            send = stored.send
            if receivers[name_in(send)] < MAX_FOR_ONE_RECEIVER and (held := self._runner.serving(send["key"])):
                receivers[name_in(send)] += 1
                fields = {"message": True} | ({"due": send["at"]} if "at" in send else {})
                self.running[stored] = self._runner.start(stored, send, held.epoch, fields)

    def _due(self) -> list[Stored]:
        return sorted((it for it in self._waiting() if it.time <= self.tables.unix_ms), key=lambda it: it.time)

    def _waiting(self) -> Iterator[Stored]:
        """The first message of each pair, and all timers, unless they run or their shards are not served."""
        for (sender, receiver), queue in self._queues.items():
            if self._runner.serving(sender[1]):
                candidates = queue if receiver is None else [next(iter(queue))]
                yield from (it for it in candidates if it not in self.running and self._runner.serving(it.send["key"]))


class Stored:
    """A message or a timer. Implements `runner.Job`."""

    def __init__(self, outbox: Outbox, sender: Name, send: Message) -> None:
        self._outbox, self.send, self.queue = outbox, send, _queue_of(sender, send)
        # When it is next tried.
        self.time: int = send.get("at", outbox.tables.unix_ms)
        self._pause = 0

    def is_wanted(self) -> bool:
        return self._outbox.holds(self)

    def committed(self, outcome: str) -> None:
        self._outbox.remove(self)
        if rejected := json.loads(outcome).get("rejected"):
            log.warning("%s was rejected, and is consumed: %s: %s", self, rejected["code"], rejected["message"])

    def ran(self, line: Message) -> None:
        outbox, code = self._outbox, line.get("code")
        del outbox.running[self]
        if code in (*PASSING, "OUTCOME_UNKNOWN") or not self.is_wanted():
            return
        if code == "OVERLOADED":
            self.time = outbox.tables.unix_ms + MIN_BACKOFF_MS
            return
        self._pause = next_pause(self._pause)
        self.time = outbox.tables.unix_ms + self._pause
        error = {"name": code, "message": line["message"]} if code else json.loads(line["outcome"])["error"]
        why = f"{self} failed: {error['name']}: {error['message']}"
        outbox.failure = outbox.failure or LeaseholdError("FAILED", why)

    def __str__(self) -> str:
        (kind, key), send = self.queue[0], self.send
        what = "timer" if "at" in send else "message"
        return f"the {what} {send['kind']}.{send['method']} from {kind} {key!r} to {send['key']!r}"
