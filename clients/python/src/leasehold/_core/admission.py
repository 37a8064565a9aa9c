"""Admits calls to the shards of one membership, on the event loop or in a thread.

A call may run only while its shard is served here and the lease is valid. Checking that takes no lock and no I/O. Each
admitted call is counted, so that a hand-over can wait for it. If a call cannot be admitted at once, `locating` waits
for the shard or finds out why it is refused.
"""

import asyncio
import secrets
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import CancelledError

from xxhash import xxh3_64_intdigest

from .assignment import Assignment, Stage
from .caller import Caller, Latest, current, noted
from .clock import now
from .grace import after_calls_ms
from .heartbeat import Heartbeat
from .locating import Locator, owner_in
from .member import Member
from .not_mine import NotMine, Owner, no_shard
from .watch.running_file import RunningFile

# How long a thread waits, beyond its call's patience, for the event loop to say why a shard is not served.
LOOP_TIMEOUT_S = 5.0
# `new_key` tries this many keys for each shard of the cluster. Even if only one shard is served here, the chance that
# no key falls on it is then about 1 in e^32.
KEY_TRIES_PER_SHARD = 32


class AdmittedCall:
    """Implements `interface.Call`."""

    __slots__ = ("_caller", "held")

    def __init__(self, held: Assignment, caller: Caller | None) -> None:
        self.held = held
        self._caller = caller

    def end(self) -> None:
        # The service may use one `Entry` in several blocks at once. The entry keeps only its last call, so that call
        # may end more than once.
        if self._caller is not None and self.held in self._caller.held:
            self._caller.held.remove(self.held)
        self.held.end_work()


class Admission:
    """Implements `interface.Membership`, whose comments say what each method promises."""

    def __init__(self, member: Member, name: str) -> None:
        self._member = member
        self._locator = Locator(member, name)
        self._entries_without_caller: dict[int, float] = {}

    @property
    def id(self) -> str | None:
        return self._member.id

    @property
    def proof_keys(self) -> list[bytes] | None:
        return self._member.proof_keys

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        return self._member.loop

    @property
    def has_joined(self) -> bool:
        return self._member.shard_count > 0

    @property
    def ended(self) -> bool:
        return self._member.ended

    @property
    def serves_any(self) -> bool:
        return bool(self._member.serving)

    @property
    def grace(self) -> float:
        return self._member.grace

    @property
    def time_to_flush(self) -> float:
        return after_calls_ms(self.grace * 1000, flushes=self._member.service.has("on_revoked")) / 1000

    @property
    def features(self) -> list[str]:
        return self._member.features

    @property
    def heartbeat(self) -> Heartbeat:
        return self._member.heartbeat

    @property
    def running_file(self) -> RunningFile:
        return self._member.running_file

    @property
    def entries_without_caller(self) -> Mapping[int, float]:
        return self._entries_without_caller.copy()

    def why_unusable(self) -> str | None:
        member = self._member
        if member.shard_count and not member.forked:
            return None
        return member.unusable() or "this process has not joined"

    def is_loop_thread(self) -> bool:
        return self._member.is_loop_thread()

    def is_valid_on_loop(self, time: float) -> bool:
        return time < self._member.deadline and self._member.is_loop_thread()

    def on_loop(self, function: Callable[[], None]) -> None:
        self._member.on_loop(function)

    def shard_of(self, key: str) -> int:
        shard_count = self._member.shard_count or self._member.known_shard_count()
        return xxh3_64_intdigest(key.encode()) % shard_count

    def held(self, shard: int) -> Assignment | None:
        return self._member.assignments.get(shard)

    async def loaded(self, shard: int, epoch: int, patience: float) -> Assignment | None:
        def find() -> Assignment | None:
            found = self.held(shard)
            return found if found and found.epoch == epoch and found.stage is not Stage.LOADING else None

        if not find():
            await self._member.changes.until(lambda: find() or self.ended, patience)
        return find()

    def admit(self, shard: int) -> AdmittedCall | None:
        member = self._member
        caller = current.get()
        assignment = member.serving.get(shard)
        if assignment is None:
            assignment = member.assignments.get(shard)
            if assignment is None or not _may_enter_again(caller, assignment):
                return None

        # Count the call first, and then check for a hand-over. A hand-over sets `ending` first, and then looks at the
        # count. So one of the two always sees the other, and threads need no lock.
        assignment.running.append(None)
        moment = now()
        if moment >= member.deadline or (assignment.ending and not _may_enter_again(caller, assignment)):
            assignment.end_work()
            return None

        if caller is not None:
            caller.entered = True
            if caller.barred_until and now() < caller.barred_until:
                assignment.end_work()
                raise self._locator.not_ready(shard, "this request was refused already, and may be repeated")
            caller.held.append(assignment)

        assignment.calls += 1
        Latest.entry = moment
        member.called.add(shard)
        return AdmittedCall(assignment, caller)

    async def admit_within(self, shard: int, patience: float) -> AdmittedCall:
        """Like `admit`, but it waits for a shard that is loading or moving. Raises `NotMine`."""
        give_up = now() + patience
        while (call := self.admit(shard)) is None:
            if refusal := await self._locator.wait_or_refuse(shard, give_up):
                raise noted(refusal)
        return call

    def admit_in_thread(self, shard: int, patience: float) -> AdmittedCall:
        """Like `admit_within`, and it blocks."""
        give_up = now() + patience
        if self._member.is_loop_thread() and not self._member.forked:
            raise RuntimeError("`with shards.enter()` would block the event loop; use `async with` here")

        while (call := self.admit(shard)) is None:
            if refusal := self._wait_in_thread(shard, give_up):
                raise noted(refusal)

        if current.get() is None:
            self._entries_without_caller[shard] = now()
        return call

    def _wait_in_thread(self, shard: int, give_up: float) -> NotMine | None:
        """Runs `Locator.wait_or_refuse` on the event loop, and blocks until it returns."""
        locator = self._locator
        member = self._member
        if member.unusable() or not member.loop.is_running():
            return locator.not_ready(shard, member.unusable() or "the event loop has stopped")

        waiting = asyncio.run_coroutine_threadsafe(locator.wait_or_refuse(shard, give_up), member.loop)
        try:
            timeout = max(give_up - now(), 0) + LOOP_TIMEOUT_S
            return waiting.result(min(timeout, threading.TIMEOUT_MAX))
        except (TimeoutError, CancelledError):
            waiting.cancel()
            return locator.not_ready(shard, "the event loop is blocked or has stopped")

    async def refusal(self, shard: int) -> NotMine:
        found = await self._locator.wait_or_refuse(shard, give_up=0)
        return noted(found or self._locator.not_ready(shard, f"the lease of shard {shard} changed during the call"))

    async def owner_of(self, shard: int) -> Owner | None:
        return owner_in(await self._locator.locate(shard))

    def new_key(self) -> str:
        """A random key on a shard that admits calls now. Raises `NotMine` if there is none."""
        member = self._member
        prefix = secrets.token_hex(16).encode()
        serving = member.serving
        count = member.shard_count
        if serving and now() < member.deadline:
            for number in range(KEY_TRIES_PER_SHARD * count):
                key = b"%b%x" % (prefix, number)
                shard = xxh3_64_intdigest(key) % count
                if shard in serving:
                    if caller := current.get():
                        caller.new_key_shards.add(shard)
                    return key.decode()

        raise noted(no_shard(member.unusable() or "this process serves no shard now"))

    async def wait_after_stall(self) -> None:
        await self._member.stall.wait()

    def defer_after_stall(self, callback: Callable[[], None]) -> bool:
        return self._member.stall.defers(callback)


def _may_enter_again(caller: Caller | None, assignment: Assignment) -> bool:
    """Whether `caller` has entered the shard already, and the hand-over still waits for calls."""
    return caller is not None and assignment in caller.held and assignment.awaits_calls()
