"""The client's side of the holder's protocol: it applies `shards` and makes claims. It does no I/O itself."""

from __future__ import annotations

import asyncio
import logging
import math
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, ParamSpec

from .assignment import Assignment, Service
from .channel import Channel, Message, ShardNumbers
from .clock import now
from .errors import MAX_NUMBER, LeaseholdError, Lost
from .grace import grace_and_reserve
from .preparing import Preparing
from .quotas import Ledger
from .scope import Changes
from .stall import LATE_S, Stall

log = logging.getLogger("leasehold")

P = ParamSpec("P")

# With more shards than this, one claim gathers the changes of GATHER_S at least. A claim and its answer list every
# shard, so the time grows with their number, and more so with those on the move. Else they would take most of the CPU.
MANY_SHARDS = 64
GATHER_S = 0.005
GATHER_PER_SHARD_S, GATHER_PER_MOVING_SHARD_S = 1e-6, 15e-6
# The most loads and hand-overs that begin in one turn of the event loop. Thousands at once would delay the next claim
# and its answer until the lease has ended.
BATCH_SHARDS = 128
# The event loop's timers stop while the machine sleeps, so the deadline is also checked this often.
WATCH_S = 1.0
SEND_METRICS_S = 0.5
SAMPLE_LOAD_S = 1.0
MAX_UNANSWERED_CLAIMS = 4096


class Member:
    """The state of one membership: what the holder has said, and what this process says."""

    loop: asyncio.AbstractEventLoop

    def __init__(self, service: Service, options: Mapping[str, Any]) -> None:
        self.service, self._options = service, options
        self.channel, self.changes = Channel(), Changes()
        self.preparing, self.ledger = Preparing(self), Ledger(self)
        self.stall = Stall(self, self._lapse)
        self.started = self.joined = self.forked = self.ended = False
        self.error: LeaseholdError | None = None

        # What the holder has said.
        self.holder: str | None = None
        self.grace = self.reserve = 0.0
        self.deadline = self._renewed_at = -math.inf
        self.shard_count = 0
        self.writer = ""
        self.id: str | None = None
        self.ready = self.settled = False
        self._seen = self._drop = 0
        self._own: dict[int, int] = {}
        self._own_as_sent: dict[str, int] = {}
        self._leaving: dict[int, int] = {}
        # The shards in `_own` that are neither loading nor served. Answers and claims look at no other unchanged one.
        self._unserved: set[int] = set()

        # What this process says.
        self.assignments: dict[int, Assignment] = {}
        self.serving: dict[int, Assignment] = {}
        self.refusals: dict[int, tuple[int, str]] = {}
        self.lost: set[int] = set()
        self.failed_writes = self.unflushed = 0
        self.unfit: str | None = None
        self.leave = False
        self._floors: dict[int, int] = {}
        self._loading: set[int] = set()
        self._have, self._calls, self._load = ShardNumbers(), ShardNumbers(), ShardNumbers()
        # The shards whose count of calls has changed since the last claim. Any thread adds to it.
        self.called: set[int] = set()
        self._sampled_at = self._metrics_at = -math.inf

        self._sent_at: OrderedDict[int, float] = OrderedDict()
        self._claim_due: asyncio.Handle | None = None
        self._batch_due: asyncio.Handle | None = None
        self._live = False
        self._thread = 0
        self.watch: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self.started, self.loop, self._thread = True, asyncio.get_running_loop(), threading.get_ident()

    def unusable(self) -> str | None:
        """Why this object can never ask a holder, if that is so."""
        if self.forked:
            return "this process was forked from the one that joined; one member is one process, so join after the fork"
        if self.started:
            return None
        return "this process has not joined yet; use `async with` or ShardMiddleware, which joins after start-up code"

    def known_shard_count(self) -> int:
        """Raises `LeaseholdError` until the holder has told it."""
        if not self.shard_count:
            raise LeaseholdError("SHARDING_NOT_READY", self.unusable() or "this process has not joined")
        return self.shard_count

    def after_fork(self) -> None:
        """Runs in the child, where no callback may run and nothing may be sent."""
        self.forked, self._live, self.deadline, self.channel.write = True, False, -math.inf, None
        self.stall.asking = False

    def is_loop_thread(self) -> bool:
        return threading.get_ident() == self._thread and self.loop.is_running()

    def on_loop(self, function: Callable[P, None], *args: P.args, **kwargs: P.kwargs) -> None:
        """Calls `function` now if this is the event loop's thread, and else soon."""
        if self.forked:
            raise LeaseholdError("SHARDING_NOT_READY", str(self.unusable()))
        if not self.started or threading.get_ident() == self._thread:
            function(*args, **kwargs)
        else:
            self.loop.call_soon_threadsafe(lambda: function(*args, **kwargs))

    def connected(self, hello: Message, write: Callable[[Message], None]) -> None:
        """Takes the holder's `hello`. Another holder knows nothing of what the last one granted."""
        if hello["holder"] != self.holder:
            self.forget_holder()
        self.holder, self.channel.write = hello["holder"], write
        flushes = self.service.has("on_revoked")
        self.grace, self.reserve = grace_and_reserve(hello["grace_ms"], self._options, flushes=flushes)
        self.stall.holder_answers = bool(hello.get("resumes"))
        self.ledger.send_settlements()
        self._send_claim()

    def forget_holder(self) -> None:
        self._lapse()
        self.ledger.lose_all()
        self._seen = self._drop = 0
        self._take_sets({})

    def receive(self, message: Message) -> None:
        if message["type"] == "shards":
            self._apply(message)
        elif message["type"] in ("location", "reserved", "metrics", "error"):
            self.channel.answer(message["to"], message)

    def check_time(self) -> bool:
        """Returns whether the last answer still holds. If it has just run out, all is lost, or the holder is asked."""
        if now() < self.deadline:
            return True
        if self._live and self.assignments and self.stall.may_ask(self._renewed_at):
            self._ask_to_resume()
        elif self._live:
            if self.assignments or not self.leave:
                log.warning("the lease has ended: the holder or managers were silent, or the event loop was blocked")
            self._lapse()
        return False

    def _lapse(self) -> None:
        self.stall.end()
        self._end_lease(keeps=lambda _: False)

    def _ask_to_resume(self) -> None:
        self.stall.begin()
        self._end_lease(keeps=Assignment.may_resume)

    def _resume(self, shards: set[int]) -> None:
        """Loses the assignments that do not go on. Threads admit by the next deadline, so this comes before it."""
        for assignment in self.assignments.values():
            if assignment.shard not in shards or not assignment.may_resume():
                assignment.lose(Lost.LEASE_ENDED)

    def _end_lease(self, keeps: Callable[[Assignment], bool]) -> None:
        self._live, self.deadline, self.stall.watch_due = False, -math.inf, math.inf
        for assignment in self.assignments.values():
            if not keeps(assignment):
                assignment.lose(Lost.LEASE_ENDED)
        self.preparing.keep(())
        self.ledger.lose_slots()
        self.changed()

    def _watch_deadline(self) -> None:
        if self.watch is not None:
            self.watch.cancel()
        self.stall.notice()
        if self.check_time():
            # It runs well before the deadline, so that a stall which ends just after the deadline makes it late.
            left = self.deadline - now()
            pause = min(left, max(left / 2, LATE_S), WATCH_S)
            self.watch, self.stall.watch_due = self.loop.call_later(pause, self._watch_deadline), now() + pause

    def _apply(self, answer: Message) -> None:
        if answer.get("drop", 0) > self._drop:
            self._drop = answer["drop"]
            self.service.drop_cache(self._drop)
        # Only `resumed` revives what ran out before the answer was read.
        self.check_time()
        if self.stall.asking and not answer.get("left"):
            if "resumed" not in answer:
                return
            self._resume(set(answer["resumed"]))
        while self._sent_at and next(iter(self._sent_at)) < answer["to"]:
            self._sent_at.popitem(last=False)
        sent_at = self._sent_at.get(answer["to"], -math.inf)
        self._seen = answer["answer"]
        moved = self._take_sets(answer)
        self.shard_count = answer.get("shard_count") or self.shard_count
        if (answer.get("writer") or self.writer) != self.writer:
            self.writer = answer["writer"]
            moved.update(self.assignments)
        if answer.get("shard_count") and not answer.get("left"):
            self.id = answer.get("member")
        self.ready, self.settled = bool(answer.get("ready")), self.settled or bool(answer.get("settled"))
        # A unit keeps the holder unready until the application listens, and most listen only once they have joined.
        self.joined |= self.ready or "unit" in self._options and bool(self.shard_count and answer.get("valid_ms"))
        self.ledger.lose(answer.get("lost_reservations", ()))
        if answer.get("left"):
            self._lapse()
            return
        self.deadline, self._renewed_at = sent_at + answer["valid_ms"] / 1000, sent_at
        self._live |= now() < self.deadline
        if self.stall.asking:
            self._end_stall()
        self._watch_deadline()
        self.changed()
        if self._live:
            self._end_assignments(sorted(moved), sent_at, _by_shard(answer, "why"))
            self._begin_work(answer.get("prepare", ()))

    def _end_stall(self) -> None:
        """After a further stall the answer may have run out too. Then the next claim asks again."""
        going_on = sum(not assignment.ended for assignment in self.assignments.values())
        if self._live or not going_on:
            log.warning("the event loop was blocked past the lease's deadline; %d shards go on", going_on)
            self.stall.end()

    def _take_sets(self, answer: Message) -> set[int]:
        """Returns the shards that have changed in `own`, and those that are or were leaving."""
        own, moved = answer.get("own", {}), set(self._leaving)
        for name, _ in self._own_as_sent.items() ^ own.items():
            moved.add(shard := int(name))
            if name in own:
                self._own[shard] = own[name]
                self._unserved.add(shard)
            else:
                del self._own[shard]
                self._unserved.discard(shard)
        self._own_as_sent, self._leaving = own, _by_shard(answer, "leaving")
        return moved.union(self._leaving)

    def _end_assignments(self, shards: Iterable[int], sent_at: float, causes: dict[int, str]) -> None:
        for assignment in filter(None, map(self.assignments.get, shards)):
            shard = assignment.shard
            if assignment.writer != self.writer:
                assignment.lose(Lost.LEASE_ENDED)
            elif shard in self._leaving:
                if assignment.alive():
                    assignment.revoke(sent_at + self._leaving[shard] / 1000)
            elif self._own.get(shard) != assignment.epoch:
                default = Lost.EPOCH_CHANGED if shard in self._own else Lost.LEASE_ENDED
                assignment.lose(Lost.__members__.get(causes.get(shard, ""), default))

    def _begin_work(self, coming: list[int]) -> None:
        self.preparing.keep({*coming, *(shard for shard in self.preparing.jobs if shard in self._own)})
        if self._batch_due is not None:
            self._batch_due.cancel()
        self._begin_batch(self._steps())
        for shard in coming:
            self.preparing.begin(shard)

    def _steps(self) -> Iterator[int]:
        """Begins the hand-overs and loads that the last answer asks for, and yields the shard of each."""
        for shard in self._leaving:
            if (assignment := self.assignments.get(shard)) and assignment.begin_hand_over():
                yield shard
        for shard in sorted(self._unserved):
            if self._assign(shard):
                yield shard

    def _begin_batch(self, steps: Iterator[int]) -> None:
        self._batch_due = None
        if self.check_time():
            if len(list(islice(steps, BATCH_SHARDS))) == BATCH_SHARDS:
                self._batch_due = self.loop.call_soon(self._begin_batch, steps)
            self.changed()

    def _assign(self, shard: int) -> bool:
        """E8: a shard is loaded once under each epoch, and only after its last assignment has ended."""
        epoch = self._own.get(shard, 0)
        if shard in self.assignments or epoch <= self._floors.get(shard, 0):
            return False
        self._floors[shard] = self._have[shard] = epoch
        self._unserved.remove(shard)
        self._loading.add(shard)
        self.lost.discard(shard)
        self.refusals.pop(shard, None)
        self.assignments[shard] = Assignment(self, shard, epoch, self.preparing.take(shard))
        return True

    def begin_serving(self, assignment: Assignment) -> None:
        self._loading.remove(assignment.shard)
        self.serving[assignment.shard] = assignment
        self.changed()

    def stop_serving(self, shard: int) -> None:
        self.serving.pop(shard, None)
        self._load.discard(shard)
        if shard in self._own:
            self._unserved.add(shard)

    def raise_floor(self, shard: int, recorded: int) -> None:
        self._floors[shard] = max(self._floors.get(shard, 0), recorded)
        self.changed()

    def release(self, assignment: Assignment) -> None:
        del self.assignments[assignment.shard]
        for claimed in (self._have, self._calls, self._loading):
            claimed.discard(assignment.shard)
        self.changed()
        if self.check_time():
            self._assign(assignment.shard)

    def changed(self) -> None:
        """Wakes those who wait, and sends a claim soon."""
        self.changes.notify()
        if self._claim_due is None and self.channel.write is not None:
            listed = max(len(self.assignments), len(self._own) + len(self._leaving))
            if listed > MANY_SHARDS:
                moving = len(self._leaving) + len(self._unserved)
                gather = listed * GATHER_PER_SHARD_S + moving * GATHER_PER_MOVING_SHARD_S
                if self._live:
                    gather = min(gather, (self.deadline - now()) / 8)  # The claim also renews.
                self._claim_due = self.loop.call_later(max(GATHER_S, gather), self._send_claim)
            else:
                self._claim_due = self.loop.call_soon(self._send_claim)

    def set_unfit(self, why: str | None) -> None:
        if why != self.unfit:
            self.unfit = why
            self.changed()

    def _send_claim(self) -> None:
        self._claim_due = None
        claim = self._claim()
        before_sending = now()
        self._sent_at[self.channel.send(claim)] = before_sending
        if len(self._sent_at) > MAX_UNANSWERED_CLAIMS:
            self._sent_at.popitem(last=False)

    def _claim(self) -> Message:
        refuse, fenced = self._objections()
        optional = {
            "loading": sorted(self._loading),
            "refuse": refuse,
            "fenced": fenced,
            "prepared": list(self.preparing.states),
            "prepare_failed": dict(self.preparing.failures),
            "calls": self._count_calls(),
            "load": self._sample_load(),
            "failed_writes": self.failed_writes,
            "reservations": list(self.ledger.open),
            "unfit": self.unfit,
            "leave": self.leave,
            "resume": self.stall.asking,
        }
        claim = {"type": "claim", "seen": self._seen, "have": self._have}
        if "unit" in self._options:
            claim["kinds"] = self.service.kinds()
            optional["metrics"] = self._due_metrics()
        return claim | {name: value for name, value in optional.items() if value}

    def _due_metrics(self) -> str | None:
        """The holder keeps them for the unit, so that a scrape never waits for this process."""
        if now() < self._metrics_at + SEND_METRICS_S:
            return None
        self._metrics_at, name = now(), "leasehold_executor_unflushed_handovers"
        return f"{self.service.metrics()}# TYPE {name} counter\n{name}_total {self.unflushed}\n"

    def _objections(self) -> tuple[dict[int, Message], dict[int, int]]:
        """The refusals and the floors of the shards that the holder still lists."""
        refuse: dict[int, Message] = {}
        fenced: dict[int, int] = {}
        for shard in self._unserved.union(self._leaving):
            offered, floor = self._own.get(shard), self._floors.get(shard, 0)
            assignment, refusal = self.assignments.get(shard), self.refusals.get(shard)
            used_up = shard in self.lost if offered is None else offered <= floor
            if refusal is not None and offered in (None, refusal[0]) and floor == refusal[0]:
                refuse[shard] = {"epoch": refusal[0], "why": refusal[1]}
            elif (assignment is None or assignment.ended) and used_up:
                fenced[shard] = floor
        return refuse, fenced

    def _count_calls(self) -> ShardNumbers:
        for _ in range(len(self.called)):
            if (assignment := self.assignments.get(self.called.pop())) and assignment.calls:
                self._calls[assignment.shard] = min(assignment.calls, MAX_NUMBER)
        return self._calls

    def _sample_load(self) -> ShardNumbers:
        if self.service.has("load") and self._sampled_at + SAMPLE_LOAD_S <= now() < self.deadline:
            self._sampled_at = now()
            self._load = ShardNumbers()
            for shard, assignment in list(self.serving.items()):
                if (load := assignment.sample_load()) and shard in self.serving:
                    self._load[shard] = load
        return self._load

    def end(self, error: LeaseholdError | None) -> None:
        """Ends the membership for good. The first cause counts."""
        if not self.ended:
            self.ended, self.error = True, error
            self._lapse()


def _by_shard(answer: Message, field: str) -> dict[int, Any]:
    return {int(shard): value for shard, value in answer.get(field, {}).items()}
