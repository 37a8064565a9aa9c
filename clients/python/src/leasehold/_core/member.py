"""This process's side of the holder's protocol. Nothing here does I/O.

The process sends claims, which list the shards that it has. The holder answers with `shards` messages, which list the
shards that it should have: `own` to serve, and `leaving` to hand over. `Member` compares the two, and starts or ends
assignments to match. Each answer also renews the deadline until which the process may serve.

A shard's floor is the highest epoch that this process has begun to load, or that storage has recorded for another
writer. A shard is loaded only above its floor, so that storage can refuse the writes of an earlier assignment.
"""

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
from .heartbeat import Heartbeat
from .preparing import Preparing
from .quotas import Ledger
from .scope import Changes
from .stall import LATE_S, Stall
from .watch.running_file import RunningFile

log = logging.getLogger("leasehold")

P = ParamSpec("P")

# A claim and its answer list every shard. With more shards than this, a claim for each change would take most of the
# CPU. So changes are then collected for a while, and sent in one claim. That wait is at least GATHER_S, and grows with
# the number of shards that are listed or moving.
MANY_SHARDS = 64
GATHER_S = 0.005
GATHER_PER_SHARD_S = 1e-6
GATHER_PER_MOVING_SHARD_S = 15e-6
# The most loads and hand-overs that begin in one iteration of the event loop. Thousands at once would delay the next
# claim and its answer until the lease has ended.
BATCH_SHARDS = 128
# The event loop's timers stop while the machine sleeps, so the deadline is also checked this often.
WATCH_S = 1.0
SEND_METRICS_S = 0.5
SAMPLE_LOAD_S = 1.0
MAX_UNANSWERED_CLAIMS = 4096


class Member:
    """The state of one membership: what the holder has last sent, and what this process reports to it."""

    loop: asyncio.AbstractEventLoop

    def __init__(self, service: Service, options: Mapping[str, Any]) -> None:
        self.service = service
        self._options = options
        self.channel = Channel()
        self.changes = Changes()
        self.preparing = Preparing(self)
        self.ledger = Ledger(self)
        self.stall = Stall(self, self._lapse)
        self.heartbeat = Heartbeat(self, self._send_claim)
        self.running_file = RunningFile()
        self.started = False
        self.joined = False
        self.forked = False
        self.ended = False
        self.error: LeaseholdError | None = None

        # From the holder's messages.
        self.holder: str | None = None
        # The optional parts of the protocol that the holder has listed.
        self.features: list[str] = []
        self.grace = 0.0
        self.reserve = 0.0
        self.deadline = -math.inf
        # The send time of the claim whose answer was applied last.
        self._renewed_at = -math.inf
        self.shard_count = 0
        self.writer = ""
        self.id: str | None = None
        # Under `shard-manager up`, no proof is accepted until the holder has sent the keys.
        self.proof_keys: list[bytes] | None = [] if "protection_file" in options else None
        self.ready = False
        self.settled = False
        # The number of the last answer that was applied.
        self._seen = 0
        # The number of the last `drop_cache` that an answer has named.
        self._drop = 0
        # The epoch of each shard to serve. `_own_as_sent` has the same with the JSON's keys, for a fast comparison.
        self._own: dict[int, int] = {}
        self._own_as_sent: dict[str, int] = {}
        # The milliseconds that the hand-over of each leaving shard may take.
        self._leaving: dict[int, int] = {}
        # The shards in `_own` that are neither loading nor served. This set avoids a scan of all shards to find them.
        self._unserved: set[int] = set()

        # For this process's claims.
        self.assignments: dict[int, Assignment] = {}
        # The assignments that admit calls.
        self.serving: dict[int, Assignment] = {}
        # The epoch and the reason of each shard that this process has refused or given back.
        self.refusals: dict[int, tuple[int, str]] = {}
        self.lost: set[int] = set()
        self.failed_writes = 0
        self.unflushed = 0
        self.unfit: str | None = None
        self.leave = False
        self._floors: dict[int, int] = {}
        self._loading: set[int] = set()
        # The claim's fields `have`, `calls` and `load`.
        self._have = ShardNumbers()
        self._calls = ShardNumbers()
        self._load = ShardNumbers()
        # The shards whose count of calls has changed since the last claim. Any thread adds to it.
        self.called: set[int] = set()
        self._sampled_at = -math.inf
        self._metrics_at = -math.inf

        # When each recent claim was sent, by its line number. An answer's validity counts from that time.
        self._sent_at: OrderedDict[int, float] = OrderedDict()
        self._claim_due: asyncio.Handle | None = None
        self._batch_due: asyncio.Handle | None = None
        # Whether the lease was valid when the clock was last read.
        self._live = False
        self._thread = 0
        # The timer that checks the deadline.
        self.watch: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self.started = True

    def unusable(self) -> str | None:
        """Why this member cannot ask a holder anything, or `None` if it can."""
        if self.forked:
            return "this process was forked from the one that joined; one member is one process, so join after the fork"
        if self.started:
            return None
        return "this process has not joined yet; use `async with` or ShardMiddleware, which joins after start-up code"

    def known_shard_count(self) -> int:
        """The number of shards. Raises `LeaseholdError` until the holder has reported it."""
        if not self.shard_count:
            raise LeaseholdError("SHARDING_NOT_READY", self.unusable() or "this process has not joined")
        return self.shard_count

    def after_fork(self) -> None:
        """Runs in the child, where no callback may run and nothing may be sent."""
        self.forked = True
        self._live = False
        self.deadline = -math.inf
        self.channel.write = None
        self.stall.asking = False
        self.running_file.close()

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
        """Applies the holder's `hello`. If it is a new holder, all that the last one granted is lost."""
        if hello["holder"] != self.holder:
            self.forget_holder()
        self.holder = hello["holder"]
        self.features = hello.get("features", [])
        self.channel.write = write

        flushes = self.service.has("on_revoked")
        self.grace, self.reserve = grace_and_reserve(hello["grace_ms"], self._options, flushes=flushes)

        self.ledger.send_settlements()
        self._send_claim()

    def forget_holder(self) -> None:
        self._lapse()
        self.ledger.lose_all()
        self._seen = 0
        self._drop = 0
        self._update_own_and_leaving({})

    def receive(self, message: Message) -> None:
        if message["type"] == "shards":
            self._apply(message)
        elif message["type"] in ("location", "reserved", "metrics", "error"):
            self.channel.answer(message["to"], message)

    def check_time(self) -> bool:
        """Returns whether the lease is valid now.

        If the deadline has just passed, every shard is lost, unless a stall explains that. After a stall, the holder is
        asked first.
        """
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
        """Loses the assignments that do not continue after a stall. `shards` are those that the holder has kept.

        This must come before the new deadline is set, because threads admit calls as soon as they see that deadline.
        """
        for assignment in self.assignments.values():
            if assignment.shard not in shards or not assignment.may_resume():
                assignment.lose(Lost.LEASE_ENDED)

    def _end_lease(self, keeps: Callable[[Assignment], bool]) -> None:
        """Stops admitting calls. All slots of quotas are lost, and so is each assignment for which `keeps` is false."""
        self._live = False
        self.deadline = -math.inf
        self.stall.watch_due = math.inf
        self.heartbeat.end_wait()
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
            # The timer fires well before the deadline. So even a stall that ends just after the deadline makes the
            # timer late, which is how `Stall` recognises a stall.
            left = self.deadline - now()
            pause = min(left, max(left / 2, LATE_S), WATCH_S)
            self.watch = self.loop.call_later(pause, self._watch_deadline)
            self.stall.watch_due = now() + pause

    def _apply(self, answer: Message) -> None:
        """Applies a `shards` message."""
        if answer.get("drop", 0) > self._drop:
            self._drop = answer["drop"]
            self.service.drop_cache(self._drop)

        # If the lease ran out before this answer was read, only an answer with `resumed` can save its shards. An answer
        # without that field replies to a claim that was sent before this process asked to resume.
        self.check_time()
        if self.stall.asking and not answer.get("left"):
            if "resumed" not in answer:
                return
            self._resume(set(answer["resumed"]))

        # The answer's validity counts from when its claim was sent, because the answer may have waited in the socket
        # for any time.
        while self._sent_at and next(iter(self._sent_at)) < answer["to"]:
            self._sent_at.popitem(last=False)
        sent_at = self._sent_at.get(answer["to"], -math.inf)

        self._seen = answer["answer"]
        moved = self._update_own_and_leaving(answer)
        self.shard_count = answer.get("shard_count") or self.shard_count
        writer = answer.get("writer")
        if writer and writer != self.writer:
            self.writer = writer
            moved.update(self.assignments)
        self._update_status(answer)
        self.ledger.lose(answer.get("lost_reservations", ()))
        if answer.get("left"):
            self._lapse()
            return

        self.deadline = sent_at + answer["valid_ms"] / 1000
        self._renewed_at = sent_at
        self.heartbeat.note_renewal(sent_at, answer["valid_ms"] / 1000)
        self._live |= now() < self.deadline
        if self.stall.asking:
            self._end_stall()
        self._watch_deadline()
        self.changed()

        if self._live:
            self._end_assignments(sorted(moved), sent_at, _by_shard(answer, "why"))
            self._begin_work(answer.get("prepare", ()))

    def _update_status(self, answer: Message) -> None:
        if answer.get("shard_count") and not answer.get("left"):
            self.id = answer.get("member")
            keys = answer.get("proof_keys")
            self.proof_keys = None if keys is None else [key.encode() for key in keys]
        self.ready = bool(answer.get("ready"))
        self.settled |= bool(answer.get("settled"))

        # Under `shard-manager up` or `dev` (a unit), the holder is not ready until the application listens, and most
        # applications listen only once they have joined. So a valid lease counts as having joined there.
        has_lease = bool(self.shard_count and answer.get("valid_ms"))
        if self.ready or ("unit" in self._options and has_lease):
            self.joined = True

    def _end_stall(self) -> None:
        """Stops asking the holder to resume, unless a second stall has made this answer expire too."""
        going_on = sum(not assignment.ended for assignment in self.assignments.values())
        if self._live or not going_on:
            log.warning("the event loop was blocked past the lease's deadline; %d shards go on", going_on)
            self.stall.end()

    def _update_own_and_leaving(self, answer: Message) -> set[int]:
        """Takes over the answer's lists. Returns the shards that have changed in `own`, or that are or were leaving."""
        own = answer.get("own", {})
        moved = set(self._leaving)

        for name, _ in self._own_as_sent.items() ^ own.items():
            shard = int(name)
            moved.add(shard)
            if name in own:
                self._own[shard] = own[name]
                self._unserved.add(shard)
            else:
                del self._own[shard]
                self._unserved.discard(shard)

        self._own_as_sent = own
        self._leaving = _by_shard(answer, "leaving")
        return moved.union(self._leaving)

    def _end_assignments(self, shards: Iterable[int], sent_at: float, causes: dict[int, str]) -> None:
        """Loses or revokes the assignments of `shards` that the last answer has taken away.

        `causes` has the holder's reason for each loss.
        """
        for shard in shards:
            assignment = self.assignments.get(shard)
            if assignment is None:
                continue
            if assignment.writer != self.writer:
                assignment.lose(Lost.LEASE_ENDED)
            elif shard in self._leaving:
                if assignment.alive():
                    assignment.revoke(sent_at + self._leaving[shard] / 1000)
            elif self._own.get(shard) != assignment.epoch:
                default = Lost.EPOCH_CHANGED if shard in self._own else Lost.LEASE_ENDED
                assignment.lose(Lost.__members__.get(causes.get(shard, ""), default))

    def _begin_work(self, coming: list[int]) -> None:
        """Begins the loads and hand-overs that the last answer asks for, and prepares the shards in `coming`."""
        # A prepared shard that is now in `_own` keeps its state until it is assigned.
        arrived = {shard for shard in self.preparing.jobs if shard in self._own}
        self.preparing.keep(arrived.union(coming))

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
        """Takes up to BATCH_SHARDS of `steps`, and leaves the rest to the next iteration of the event loop."""
        self._batch_due = None
        if self.check_time():
            taken = list(islice(steps, BATCH_SHARDS))
            if len(taken) == BATCH_SHARDS:
                self._batch_due = self.loop.call_soon(self._begin_batch, steps)
            self.changed()

    def _assign(self, shard: int) -> bool:
        """Begins to load `shard` if its last assignment is released and its epoch is new. Returns whether it did."""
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
        """Drops an ended assignment from the claims. If the shard is offered under a new epoch, it is loaded again."""
        del self.assignments[assignment.shard]
        for claimed in (self._have, self._calls, self._loading):
            claimed.discard(assignment.shard)
        self.changed()
        if self.check_time():
            self._assign(assignment.shard)

    def changed(self) -> None:
        """Wakes the tasks that wait for a change, and sends a claim soon."""
        self.changes.notify()
        if self._claim_due is not None or self.channel.write is None:
            return

        listed = max(len(self.assignments), len(self._own) + len(self._leaving))
        if listed <= MANY_SHARDS:
            self._claim_due = self.loop.call_soon(self._send_claim)
            return

        moving = len(self._leaving) + len(self._unserved)
        gather = listed * GATHER_PER_SHARD_S + moving * GATHER_PER_MOVING_SHARD_S
        if self._live:
            # The claim also renews the lease, so it must leave well before the deadline.
            gather = min(gather, (self.deadline - now()) / 8)
        self._claim_due = self.loop.call_later(max(GATHER_S, gather), self._send_claim)

    def set_unfit(self, why: str | None) -> None:
        if why != self.unfit:
            self.unfit = why
            self.changed()

    def _send_claim(self) -> None:
        self._claim_due = None
        claim = self._claim()
        before_sending = now()
        line = self.channel.send(claim)
        self._sent_at[line] = before_sending
        if len(self._sent_at) > MAX_UNANSWERED_CLAIMS:
            self._sent_at.popitem(last=False)

    def _claim(self) -> Message:
        refuse, fenced = self._refusals_and_floors()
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
            "kinds": self.service.kinds(),
        }

        claim = {"type": "claim", "seen": self._seen, "have": self._have}
        if "unit" in self._options:
            optional["metrics"] = self._due_metrics()
        return claim | {name: value for name, value in optional.items() if value}

    def _due_metrics(self) -> str | None:
        """This process's metrics, if they are due. The holder keeps them, so that a scrape need not ask."""
        if now() < self._metrics_at + SEND_METRICS_S:
            return None
        self._metrics_at = now()
        name = "leasehold_executor_unflushed_handovers"
        return f"{self.service.metrics()}# TYPE {name} counter\n{name}_total {self.unflushed}\n"

    def _refusals_and_floors(self) -> tuple[dict[int, Message], dict[int, int]]:
        """The claim's fields `refuse` and `fenced`: the shards that the holder lists and this process will not load."""
        refuse: dict[int, Message] = {}
        fenced: dict[int, int] = {}
        for shard in self._unserved.union(self._leaving):
            offered = self._own.get(shard)
            floor = self._floors.get(shard, 0)
            assignment = self.assignments.get(shard)
            refusal = self.refusals.get(shard)

            # The shard was lost while leaving, or is offered under an epoch that cannot be used again.
            used_up = shard in self.lost if offered is None else offered <= floor
            if refusal is not None and offered in (None, refusal[0]) and floor == refusal[0]:
                epoch, why = refusal
                refuse[shard] = {"epoch": epoch, "why": why}
            elif (assignment is None or assignment.ended) and used_up:
                fenced[shard] = floor
        return refuse, fenced

    def _count_calls(self) -> ShardNumbers:
        # Threads add to `called` meanwhile, so it cannot be iterated.
        for _ in range(len(self.called)):
            shard = self.called.pop()
            assignment = self.assignments.get(shard)
            if assignment is not None and assignment.calls:
                self._calls[shard] = min(assignment.calls, MAX_NUMBER)
        return self._calls

    def _sample_load(self) -> ShardNumbers:
        if self.service.has("load") and self._sampled_at + SAMPLE_LOAD_S <= now() < self.deadline:
            self._sampled_at = now()
            self._load = ShardNumbers()

            for shard, assignment in list(self.serving.items()):
                load = assignment.sample_load()
                if load and shard in self.serving:
                    self._load[shard] = load
        return self._load

    def end(self, error: LeaseholdError | None) -> None:
        """Ends the membership for good. Only the first call's `error` is kept."""
        if not self.ended:
            self.ended = True
            self.error = error
            self.running_file.close()
            self._lapse()


def _by_shard(answer: Message, field: str) -> dict[int, Any]:
    return {int(shard): value for shard, value in answer.get(field, {}).items()}
