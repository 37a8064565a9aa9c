"""The testkit's messages and timers. Each runs when it is due, and its sender and receiver are served here.

A sender and a receiver together are called a pair. The messages of one pair are delivered in order, one at a time.
"""

from __future__ import annotations

import json
import logging
from collections import Counter, deque
from collections.abc import Hashable
from dataclasses import dataclass

from .._core.channel import Message
from .names import Names
from .runner import RETRY_CODES, Runner, message_with_causes
from .tables import MIN_BACKOFF_MS, Name, Tables, name_in, next_pause
from .timetable import Timetable

log = logging.getLogger("leasehold")

# The most undelivered messages of one pair. The higher limit applies if a message or a timer began the sending turn.
MAX_BACKLOG = 1000
MAX_SPARE_BACKLOG = 10_000
MAX_FOR_ONE_RECEIVER = 128
KEEP_REJECTED_MS = 30 * 24 * 3600 * 1000

# A sender and a receiver.
Pair = tuple[Name, Name]


@dataclass(frozen=True)
class KeptMessage:
    """A message or a timer that its receiver has rejected."""

    kind: str
    """The receiver's kind."""
    key: str
    """The receiver's key."""
    method: str
    """The method's name."""
    code: str
    """The rejection's code. It is `LEASEHOLD_DELETED` if the receiver was deleted after the message was sent."""
    reason: str
    """The rejection's text."""


class Outbox:
    """The stored messages and timers. They outlive memberships."""

    _runner: Runner

    def __init__(self, tables: Tables) -> None:
        self.tables = tables
        # The timetable has the first message of each pair and all timers, except those that are running.
        self.timetable = Timetable(self._obstacle_of)
        self._pairs: dict[Pair, deque[Stored]] = {}
        self._timers = Names[Stored]()
        # The deliveries that are under way, each with the number of its run.
        self._running: dict[Stored, int] = {}
        self._receivers = Counter[Name]()
        # How often each object was deleted.
        self.deletions = Counter[Name]()
        # The rejected messages, each with the time at which it expires.
        self._kept: list[tuple[KeptMessage, int]] = []

    def connect(self, runner: Runner) -> None:
        self._runner = runner
        for stored in list(self._running):
            self.end_run(stored)

    def overflow(self, commit: Message) -> str | None:
        """Why the commit would make a pair's backlog too long, if it would."""
        added = Counter[Pair]()
        for send in commit.get("sends", ()):
            if "at" in send or send.get("task"):
                continue
            pair = (name_in(commit), name_in(send))
            most = MAX_SPARE_BACKLOG if send.get("spare") else MAX_BACKLOG
            added[pair] += 1
            if len(self._pairs.get(pair, ())) + added[pair] > most:
                return f"{most} of its messages to {send['kind']} {send['key']!r} wait already"
        return None

    def commit(self, commit: Message) -> None:
        # When a task has ended, its `then` or `on_failure` waits here as a timer with the task's name. A new task of
        # that name does not replace that timer, unless the name is also cancelled.
        spared = {it.get("name") for it in commit.get("sends", ()) if it.get("task")} - {*commit.get("cancels", ())}
        for timer in self._timers.ended_by(commit):
            if not (timer.send.get("task") and timer.send.get("name") in spared):
                self.remove(timer)
                if timer in self._running:
                    self._runner.withdraw(self._running[timer])

        for send in commit.get("sends", ()):
            if not send.get("task"):
                self.add(name_in(commit), send)

        if commit.get("delete"):
            self._note_deletion(name_in(commit))

    def _note_deletion(self, name: Name) -> None:
        """Withdraws the deliveries that would create the object again. Their next run knows of the deletion."""
        unaware = [it for it in self._running if name_in(it.send) == name and not it.precedes_deletion]
        self.deletions[name] += 1
        for stored in unaware:
            self._runner.withdraw(self._running[stored])

    def keep(self, rejected: KeptMessage) -> None:
        self._kept.append((rejected, self.tables.unix_ms + KEEP_REJECTED_MS))

    def kept(self) -> list[KeptMessage]:
        return [message for message, until in self._kept if self.tables.unix_ms < until]

    def add(self, sender: Name, send: Message) -> None:
        """Stores a message or a timer. One with the field `task` is the `then` or the `on_failure` of a task."""
        stored = Stored(self, sender, send)
        if "at" in send or stored.pair not in self._pairs:
            self.timetable.add(stored, stored.time)
        if "at" in send:
            self._timers.add(stored, sender, send.get("name"))
        else:
            self._pairs.setdefault(stored.pair, deque()).append(stored)

    def remove(self, stored: Stored) -> None:
        stored.is_gone = True
        self.timetable.remove(stored)
        if "at" in stored.send:
            self._timers.remove(stored)
            return
        queue = self._pairs[stored.pair]
        queue.popleft()
        if queue:
            self.timetable.add(queue[0], queue[0].time)
        else:
            del self._pairs[stored.pair]

    def is_idle(self) -> bool:
        return not self._running and not self.timetable.has_due(self.tables.unix_ms)

    def start_due(self) -> None:
        for stored in self.timetable.take_due(self.tables.unix_ms):
            send = stored.send
            fields: Message = {"message": True, "precedes_deletion": stored.precedes_deletion}
            if "at" in send:
                fields["due"] = send["at"]
            self._receivers[name_in(send)] += 1
            self._running[stored] = self._runner.start(stored, send, self._runner.epoch_of(send["key"]), fields)

    def end_run(self, stored: Stored) -> None:
        del self._running[stored]
        self._receivers[name_in(stored.send)] -= 1
        if stored.is_wanted():
            self.timetable.add(stored, stored.time)

    def _obstacle_of(self, stored: Stored) -> Hashable:
        sender, receiver = stored.pair
        shard = self._runner.missing_shard(sender[1]) or self._runner.missing_shard(receiver[1])
        return shard or (receiver if self._receivers[receiver] >= MAX_FOR_ONE_RECEIVER else None)


class Stored:
    """A message or a timer. Implements `runner.Job`."""

    def __init__(self, outbox: Outbox, sender: Name, send: Message) -> None:
        self._outbox = outbox
        self.send = send
        self.pair = (sender, name_in(send))
        # When the next delivery is tried.
        self.time: int = send.get("at", outbox.tables.unix_ms)
        self.is_gone = False
        self._pause = 0
        self._earlier_deletions = outbox.deletions[name_in(send)]

    @property
    def precedes_deletion(self) -> bool:
        """Whether the receiver was deleted after this was stored."""
        return self._outbox.deletions[name_in(self.send)] > self._earlier_deletions

    def is_wanted(self) -> bool:
        return not self.is_gone

    def committed(self, outcome: str) -> None:
        self._outbox.remove(self)
        rejected = json.loads(outcome).get("rejected")
        if not rejected:
            return

        log.warning("%s was rejected: %s: %s", self, rejected["code"], rejected["message"])
        sender, receiver = self.pair
        is_own_timer = "at" in self.send and sender == receiver
        if not is_own_timer:
            self._outbox.keep(KeptMessage(*receiver, self.send["method"], rejected["code"], rejected["message"]))

    def ran(self, line: Message) -> None:
        tables = self._outbox.tables
        code = line.get("code")
        if code == "OVERLOADED":
            self.time = tables.unix_ms + MIN_BACKOFF_MS
        elif code == "OUTCOME_UNKNOWN":
            if tables.exact_time:
                self._back_off()
        elif code not in RETRY_CODES and self.is_wanted():
            self._back_off()
            error = {"name": code, "message": line["message"]} if code else json.loads(line["outcome"])["error"]
            tables.note_failure(f"{self} failed: {error['name']}: {message_with_causes(error)}")
        self._outbox.end_run(self)

    def _back_off(self) -> None:
        self._pause = next_pause(self._pause)
        self.time = self._outbox.tables.unix_ms + self._pause

    def __str__(self) -> str:
        kind, key = self.pair[0]
        send = self.send
        what = "timer" if "at" in send else "message"
        return f"the {what} {send['kind']}.{send['method']} from {kind} {key!r} to {send['key']!r}"
