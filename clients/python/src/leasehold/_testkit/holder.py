"""The testkit's side of the holder's first connection: it assigns shards and grants quotas as the test says.

The member sends claims, which list the shards and reservations that it has. The holder answers each change with the
shards that the member should have.
"""

import asyncio
import uuid
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Self

from .._core.assignment import Assignment
from .._core.channel import Message, failure
from .._core.clock import now
from .._core.errors import Lost
from .._core.member import Member
from .._objects.owner.store import Store
from .cluster import Cluster
from .link import ObjectsLink

# The lease is long, so that a test can stop at a breakpoint.
VALID_MS = 24 * 3600 * 1000
# When the process leaves, due messages get this long to be delivered. So the test still notices a message that fails.
LAST_DELIVERIES_S = 1.0
FEATURES = ["tables", "local_calls"]
OTHER_ID = "00000000-0000-4000-8000-000000000001"


@dataclass
class PretendQuota:
    limit: int
    slots: bool
    reject: bool
    taken: int = 0


class PretendHolder:
    """The simulated holder. Its public methods apply their change to the member before they return."""

    _member: Member
    _store: Store

    def __init__(self, shard_count: int, grace_ms: float, *, exact_time: bool, ddl: str) -> None:
        self._shard_count = shard_count
        self._grace_ms = grace_ms
        self.cluster = Cluster(shard_count, grace_ms, exact_time=exact_time, ddl=ddl)
        self.objects = ObjectsLink(self.cluster, self._note_release)
        self._epochs: dict[int, int] = {}
        self._quotas: dict[str, PretendQuota] = {}
        self._granted: dict[int, Message] = {}
        self._begin_membership()

    def _begin_membership(self) -> None:
        self.objects.is_frozen = False
        # Whether the shards that `attach` has offered are still loading.
        self._starting = False
        self.last_assignments: dict[int, Assignment] = {}
        self._writer = str(uuid.uuid4())
        self._answers = 0
        self._claim: Message = {}
        self._claimed_at = 0.0

        self._own: dict[int, int] = {}
        self._leaving: dict[int, float] = {}
        self._why: dict[int, str] = {}
        self._coming: set[int] = set()
        # What the last answer said, so that an unchanged one is not sent again.
        self._said: Message = {}

        # The reservations that wait, by their line.
        self._waiting: dict[int, Message] = {}
        self._asked_to_leave = asyncio.Event()
        # Whether the process is leaving and its last deliveries are over, so that all its shards are revoked.
        self._lets_go = False

    def attach(self, member: Member, store: Store, shards: Iterable[int] = ()) -> Self:
        """Begins a membership, which is ready once `shards` are loaded or refused. Epochs and quotas carry over."""
        self._begin_membership()
        self._member = member
        self._store = store
        for shard in shards:
            self._starting = True
            self._offer(shard)
        return self

    async def run(self) -> None:
        self._member.stall.holder_answers = False
        self.objects.start(self._member, self._store)
        self._member.connected({"holder": "test", "grace_ms": self._grace_ms, "features": FEATURES}, self._read)

        await self._asked_to_leave.wait()
        if self.objects.held():
            await self.objects.run_due(None, LAST_DELIVERIES_S, wait_for_tasks=False)
        self._lets_go = True
        self._take_claim(self._claim)
        # Run until the task is cancelled.
        await asyncio.Future()

    async def close(self) -> None:
        self._member.channel.disconnect()
        self.objects.close()

    def lists(self, shard: int) -> bool:
        return shard in self._own or shard in self._leaving or shard in self.objects.held()

    def _note_release(self) -> None:
        self._member.changes.notify()
        if self._claim:
            self._answer()

    def assign(self, shard: int) -> None:
        self._offer(shard)
        self._answer()

    def _offer(self, shard: int) -> None:
        # This process gets odd epochs, and the imaginary other process gets the even ones between them.
        self._own[shard] = self._epochs[shard] = (self._epochs.get(shard, 0) + 1) | 1
        self._coming.discard(shard)
        self._why.pop(shard, None)

    def revoke(self, shard: int) -> None:
        self._begin_leaving(shard)
        self._answer()

    def take_away(self, shard: int, why: Lost) -> None:
        self._why[shard] = why
        self._drop(shard)
        self._answer()

    def prepare(self, shard: int, *, coming: bool) -> None:
        if coming:
            self._coming.add(shard)
        else:
            self._coming.discard(shard)
        self._answer()

    def freeze(self) -> None:
        self.objects.is_frozen = True
        self.objects.update()

    def thaw(self) -> None:
        self.objects.is_frozen = False
        self._writer = str(uuid.uuid4())
        self._coming = set()
        for shard in [*self._own, *self._leaving]:
            self._drop(shard)
        self._answer()

    def define_quota(self, name: str, quota: PretendQuota) -> None:
        quota.taken = self._quotas.get(name, quota).taken
        self._quotas[name] = quota
        self._grant()

    def _begin_leaving(self, shard: int) -> None:
        if self._own.pop(shard, None):
            self._leaving[shard] = now() + self._grace_ms / 1000

    def _drop(self, shard: int) -> None:
        self._own.pop(shard, None)
        self._leaving.pop(shard, None)

    def _read(self, message: Message) -> None:
        if "have" in message:
            message["have"] = set(message["have"])
        self._member.loop.call_soon(self._handle, message, now())

    def _handle(self, message: Message, sent_at: float) -> None:
        line = message["line"]
        match message["type"]:
            case "claim":
                self._claim = message
                self._claimed_at = sent_at
                self.objects.update()
                self._take_claim(message)
            case "locate":
                self._reply(line, self._location(message["shard"]))
            case "reserve":
                self._reserve(line, message)
            case "settle":
                self._settle(message["reservation"], message.get("used"))
            case "metrics":
                self._reply(line, {"type": "metrics", "text": "# EOF\n"})

    def _reply(self, line: int, message: Message) -> None:
        self._member.receive(message | {"to": line})

    def _take_claim(self, claim: Message) -> None:
        if claim["seen"] < self._answers:
            return  # The claim may describe an earlier assignment, and a newer claim is on its way.

        for shard, floor in claim.get("fenced", {}).items():
            self._epochs[shard] = max(self._epochs[shard], floor)
            self._drop(shard)
            if self._starting:
                self._offer(shard)

        if claim.get("leave"):
            self._asked_to_leave.set()
        to_revoke = [*self._own] if self._lets_go else claim.get("refuse", ())
        for shard in to_revoke:
            self._begin_leaving(shard)

        for shard in self._leaving.keys() - claim["have"]:
            self._drop(shard)
        for line in self._granted.keys() - set(claim.get("reservations", ())):
            self._settle(line, None)

        if self._starting and self._own.keys() <= self._member.serving.keys():
            self._starting = False
            self.last_assignments = dict(self._member.serving)
        if self.objects.is_frozen and claim.get("leave"):
            self.thaw()
        self._answer()

    def _answer(self) -> None:
        """Sends the member a `shards` answer, if anything has changed since the last one."""
        held = self.objects.held()
        left = self._claim.get("leave") and not self._own and not self._leaving and not held
        # A shard is offered only after the holder has finished its last assignment.
        own = {shard: epoch for shard, epoch in self._own.items() if held.get(shard, epoch) == epoch}
        said = {"own": own, "leaving": dict(self._leaving), "prepare": sorted(self._coming)}
        ready = not self._starting
        truth = said | {
            "writer": self._writer,
            "member": self._writer,
            "why": dict(self._why),
            "left": left,
            "ready": ready,
        }
        if self.objects.is_frozen or self._member.ended or truth == self._said:
            return

        self._said = truth
        self._answers += 1
        leaving = {shard: (end - self._claimed_at) * 1000 for shard, end in self._leaving.items()}
        answer = {"type": "shards", "answer": self._answers, "valid_ms": VALID_MS, "leaving": leaving}
        self._reply(self._claim["line"], truth | answer | {"shard_count": self._shard_count, "settled": ready})
        if left:
            self._member.end(None)

    def _location(self, shard: int) -> Message:
        location: Message = {"type": "location"}
        if shard in self._own:
            location["owner"] = {"name": "test", "address": "test.invalid:1", "epoch": self._own[shard]}
        if self.objects.is_frozen:
            return location | {"reason": "SHARDING_NOT_READY", "message": "executor test holds no live lease"}
        if self.lists(shard):
            return location | {"reason": "HANDOFF_IN_PROGRESS", "message": f"shard {shard} is being handed off"}
        if shard not in self._epochs:
            return location | {"reason": "SHARD_UNASSIGNED", "message": f"shard {shard} has no owner"}
        other = {"id": OTHER_ID, "name": "other", "address": "other.invalid:1", "epoch": self._epochs[shard] + 1}
        location["revision"] = self._answers
        return location | {"reason": "WRONG_OWNER", "message": f"shard {shard} is owned by other", "owner": other}

    def _reserve(self, line: int, request: Message) -> None:
        name = request["quota"]
        quota = self._quotas.get(request["quota"])
        if quota is None:
            self._reply(line, failure("QUOTA_UNKNOWN", f"there is no quota {name}; call define_quota"))
        elif request["amount"] > quota.limit:
            self._reply(line, failure("QUOTA_TOO_LARGE", f"quota {name} allows at most {quota.limit} at once"))
        else:
            self._waiting[line] = request
            self._grant()
            if quota.reject or "wait_ms" in request:
                self._member.loop.call_later(0 if quota.reject else request["wait_ms"] / 1000, self._give_up, line)

    def _give_up(self, line: int) -> None:
        if request := self._waiting.pop(line, None):
            exhausted = failure("QUOTA_EXHAUSTED", f"quota {request['quota']} is exhausted")
            self._reply(line, exhausted | {"retry_after_ms": 1000})
            self._grant()

    def _grant(self) -> None:
        """Grants the waiting reservations in order. One that does not fit blocks the later ones of its quota."""
        blocked = set()
        for line, request in list(self._waiting.items()):
            quota = self._quotas[request["quota"]]
            if "task" in request and "wait_ms" not in request and self._is_spent(request):
                self._member.loop.call_soon(self._give_up, line)
            if request["quota"] in blocked or quota.taken + request["amount"] > quota.limit:
                blocked.add(request["quota"])
                continue
            quota.taken += request["amount"]
            self._granted[line] = self._waiting.pop(line)
            self._reply(line, {"type": "reserved", "slots": quota.slots})

    def _is_spent(self, request: Message) -> bool:
        """Whether a budget is too small for `request`, even if all open reservations are returned unused."""
        quota = self._quotas[request["quota"]]
        if quota.slots or quota.taken + request["amount"] <= quota.limit:
            return False
        reserved = sum(it["amount"] for it in self._granted.values() if it["quota"] == request["quota"])
        return bool(quota.taken - reserved + request["amount"] > quota.limit)

    def _settle(self, line: int, used: int | None) -> None:
        self._waiting.pop(line, None)
        if request := self._granted.pop(line, None):
            quota = self._quotas[request["quota"]]
            if quota.slots:
                spent = 0
            else:
                spent = request["amount"] if used is None else used
            quota.taken += spent - request["amount"]
        self._grant()
