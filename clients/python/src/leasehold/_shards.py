"""The service's handle to its shards."""

from __future__ import annotations

import asyncio
import logging
import re
import secrets
from collections.abc import Callable
from typing import Any, Generic, Protocol, Self, TypeVar, Unpack, overload

from xxhash import xxh3_64_intdigest

from ._clock import now
from ._codec import Codec
from ._entry import Entry
from ._errors import InvalidOption, LeaseholdError, reason_text
from ._grace import with_reserve
from ._handler import Handler, checked_handler
from ._kind import Kind
from ._lease import Lease
from ._link import Link
from ._locating import Locator, owner_in
from ._member import Member
from ._not_mine import Owner, no_shard
from ._objects import Objects
from ._options import Addresses, Options, for_holder
from ._quotas import Quotas
from ._request import current, noted
from ._signals import catching_stop
from ._store import Store
from ._tasks import start_task

log = logging.getLogger("leasehold")

S = TypeVar("S")
T = TypeVar("T")

# What the holder gets beyond join_timeout to report its own error, and beyond the drain and the grace to leave.
JOIN_MARGIN_S = 10.0
LEAVE_MARGIN_S = 25.0
# `new_key` tries this many keys for each shard of the cluster. With one shard here, it misses once in e^32 calls.
KEY_TRIES_PER_SHARD = 32
UNFLUSHED = re.compile(r"^(leasehold_executor_unflushed_handovers_total\S* )\d+$", re.MULTILINE)


class Connector(Protocol):
    """What connects a member to a holder, real or pretended."""

    async def run(self) -> None: ...
    async def close(self) -> None: ...


@overload
def join(managers: Addresses | None = None, *, handler: Handler[S], **options: Unpack[Options]) -> Shards[S]: ...
@overload
def join(managers: Addresses | None = None, *, handler: None = None, **options: Unpack[Options]) -> Shards[None]: ...
def join(
    managers: Addresses | None = None, *, handler: Handler[Any] | None = None, **options: Unpack[Options]
) -> Shards[Any]:
    """Checks the options, and returns shards that join the cluster in an `async with`, and leave it at its end.

    Raises `InvalidOption`. The `async with` raises `LeaseholdError` if the process cannot join.
    After its end the same shards can join again, as a new member.

    Args:
        managers: Each as `host:port`, in a list or separated by commas. With the option `via`, you may leave it out.
        handler: Hears when shards come and go. Objects need none.
        **options: See [`Options`][leasehold.Options]. Give at least `address` or `name`, and `store` for objects.
    """
    handler = checked_handler(handler)
    checked = for_holder({"managers": managers, **options}, handler)
    return Shards(handler, checked, lambda member, store: Link(member, store, with_reserve(checked, handler)))


class Shards(Generic[S]):
    """The shards of this process. `join` makes it. Await it only on the event loop on which it joined."""

    def __init__(
        self, handler: Handler[S], options: dict[str, Any], connect: Callable[[Member, Store], Connector]
    ) -> None:
        self.handler = handler
        """The handler that `join` got, or one that does nothing."""
        self._options, self._connect = options, connect
        self._member = Member(self, handler)
        self._locator = Locator(self._member, options.get("name") or options["address"])
        self._kinds: dict[str, Kind] = {}
        self._store = Store(self._locator, options, self._kinds)
        self._in_use = False
        self._leave_timer: asyncio.TimerHandle | None = None

    def objects(
        self,
        kind: str,
        *,
        initial: Callable[[], T],
        codec: Codec[T] | None = None,
        on_alarm: Callable[[str], object] | None = None,
        max_alarms: int = 256,
        migrate: Callable[[Any], object] | None = None,
        strict: bool = False,
        store_initial: bool = False,
    ) -> Objects[T]:
        """Declares a kind of object, once, before or after joining. It needs `store`. Raises `InvalidOption`.

        Args:
            kind: Names the rows: 1 to 128 letters, digits, `.`, `_` or `-`.
            initial: Makes the state of a key without a row.
            codec: How states are stored. A JSON value, bytes, a dataclass or a Pydantic model needs none; `initial` is
                called now to find out.
            on_alarm: Called with the key at least once for a due alarm, outside a turn, and again after a pause if it
                raises. A plain `def` runs in a thread.
            max_alarms: How many calls of `on_alarm` run at a time in this process, 1 to 4,096.
            migrate: Gets each JSON state before it is decoded, old or new, and returns it with fields renamed or
                removed. The other fields that a dataclass or a model does not know stay in the row.
            strict: Refuses a turn that would lose such a field. Otherwise the loss is logged once.
            store_initial: The first turn of a new object stores it, even unchanged. Set it if `initial` makes an id
                or reads the clock.
        """
        if "store" not in self._options:
            raise InvalidOption('objects need the option store, such as leasehold.join(…, store="sqlite:objects.db")')
        declared = Kind(
            kind, initial, codec, on_alarm, max_alarms, migrate=migrate, strict=strict, store_initial=store_initial
        )
        if self._kinds.setdefault(kind, declared) is not declared:
            raise InvalidOption(f"kind {kind} is declared already; keep what the first call returned")
        if self._store.channel.write is not None:
            self._member.on_loop(self._store.alarms.subscribe, declared)
        return Objects(self, declared)

    def enter(self, key: str, patience: float = 0.0) -> Entry[S]:
        """Admits one call for `key`, in an `async with`, or raises `NotMine`. A shard that is served here costs no I/O.

        In a thread, use a plain `with`. Under `ShardMiddleware`, a request may enter a shard that it holds again, also
        in a hand-over.

        Args:
            key: Decides the shard. Behind a gateway, it must be the key that the request was routed by.
            patience: How many seconds to wait while the shard is loading, moving or without an owner.
        """
        shard = xxh3_64_intdigest(key.encode()) % (self._member.shard_count or self.shard_count)
        return Entry(self._locator, shard, patience)

    def enter_shard(self, shard: int, patience: float = 0.0) -> Entry[S]:
        """Like `enter`, by shard number: for work on a whole shard.

        Args:
            shard: From 0 to `shard_count - 1`.
            patience: How many seconds to wait while the shard is loading, moving or without an owner.
        """
        return Entry(self._locator, shard, patience)

    def new_key(self) -> str:
        """An unguessable, URL-safe key on a shard that admits calls here now. Raises `NotMine` if there is none."""
        member, prefix = self._member, secrets.token_hex(16).encode()
        serving, count = member.serving, member.shard_count
        if serving and now() < member.deadline:
            for number in range(KEY_TRIES_PER_SHARD * count):
                key = b"%b%x" % (prefix, number)
                if (shard := xxh3_64_intdigest(key) % count) in serving:
                    if request := current.get():
                        request.new_key_shards.add(shard)
                    return key.decode()
        raise noted(no_shard(member.unusable() or "this process serves no shard now"))

    def held(self) -> list[Lease]:
        """The leases of the shards that admit calls now, in shard order."""
        serving = dict(self._member.serving)
        return [serving[shard].lease for shard in sorted(serving)] if now() < self._member.deadline else []

    def shard_of(self, key: str) -> int:
        """The shard of `key`: `xxh3_64(key) % shard_count`. It never changes."""
        return xxh3_64_intdigest(key.encode()) % self.shard_count

    @property
    def shard_count(self) -> int:
        """How many shards the cluster has. It is known once the process has joined."""
        if not self._member.shard_count:
            raise LeaseholdError("SHARDING_NOT_READY", self._member.unusable() or "this process has not joined")
        return self._member.shard_count

    async def owner_of(self, key: str) -> Owner | None:
        """The owner of `key`, which may be stale, or this process. `None` if it has none, or the holder cannot say."""
        return owner_in(await self._locator.locate(self.shard_of(key)))

    def unfit(self, why: object) -> None:
        """Says that this process cannot serve. Its shards are handed over in order, and it gets none until `fit`."""
        self._member.on_loop(self._set_unfit, reason_text(why))

    def fit(self) -> None:
        """Takes back `unfit`. A health check may call either as often as it likes."""
        self._member.on_loop(self._set_unfit, None)

    def _set_unfit(self, why: str | None) -> None:
        if why != self._member.unfit:
            self._member.unfit = why
            self._member.changed()

    @property
    def ready(self) -> bool:
        """For a readiness probe: the lease is live, and the process is neither unfit nor leaving."""
        member = self._member
        return member.ready and now() < member.deadline and member.unfit is None and not member.leave

    @property
    def settled(self) -> bool:
        """For a rollout to wait on: nothing is loading, failed or due to move here. Once true, it stays true."""
        return self._member.settled

    @property
    def quotas(self) -> Quotas:
        """The cluster's quotas."""
        return self._member.quotas

    async def metrics(self) -> str:
        """Metrics of the lease and the objects, as OpenMetrics text. Raises `LeaseholdError` without a holder."""
        self._check_usable()
        answer = await self._member.channel.ask({"type": "metrics"})[1]
        if answer["type"] == "error":
            raise LeaseholdError(answer["code"], answer["message"])
        # Only this process knows whether a flush has ended.
        text = UNFLUSHED.sub(rf"\g<1>{self._member.unflushed}", answer["text"])
        return self._store.metrics() + text if self._kinds else text

    async def leave(self) -> None:
        """Hands every shard over and leaves the cluster. Each is served until its turn comes, so keep your server open.

        Afterwards `enter` names the new owners, until the `async with` ends. Raises as `ended` does.
        """
        self._check_usable()
        member = self._member
        if not member.leave and not member.ended:
            member.leave = True
            member.changed()
            limit = self._options.get("stop_drain_ms", 10_000) / 1000 + member.grace + LEAVE_MARGIN_S
            late = LeaseholdError("FAILED", f"the holder did not leave the cluster within {limit:g} s")
            self._leave_timer = member.loop.call_later(limit, member.end, late)
        await self.ended()

    async def ended(self) -> None:
        """Waits until the membership has ended for good. Raises `LeaseholdError` if the process could not stay."""
        self._check_usable()
        member = self._member
        await member.changes.until(lambda: member.ended and not member.assignments)
        if member.error is not None:
            raise member.error

    async def run_until_signal(self) -> None:
        """Waits for SIGTERM or SIGINT, then leaves. It ends early as `ended` does. Stop your server afterwards."""
        self._check_usable()
        with catching_stop() as stop:
            await self._run_until(stop.asked)

    async def _run_until(self, stop: asyncio.Event) -> None:
        member = self._member
        async with asyncio.TaskGroup() as group:
            waits = [group.create_task(stop.wait()), group.create_task(member.changes.until(lambda: member.ended))]
            for pending in (await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED))[1]:
                pending.cancel()
        await self.leave()

    def _check_usable(self) -> None:
        if why := self._member.unusable():
            raise LeaseholdError("SHARDING_NOT_READY", why)

    async def __aenter__(self) -> Self:
        if self._in_use:
            raise RuntimeError("these shards have joined already; end their `async with`, or call leasehold.join again")
        if self._member.started:
            # The service may have kept `quotas`.
            quotas, self._member = self.quotas, Member(self, self.handler)
            self._locator.member = quotas._member = self._member
            self._member.quotas = quotas
            self._store = Store(self._locator, self._options, self._kinds)
        member = self._member
        self._connector = self._connect(member, self._store)
        self._in_use = True
        member.start()
        self._running = start_task(self._run())
        try:
            limit = self._options.get("join_timeout_ms", 60_000) / 1000 + JOIN_MARGIN_S
            if not await member.changes.until(lambda: member.joined or member.ended, limit):
                member.end(LeaseholdError("UNREACHABLE", "the holder did not become ready within join_timeout"))
            if member.ended:
                await self.ended()
        except BaseException as error:
            if not member.shard_count:
                member.end(None)
            await self.__aexit__(type(error), error, None)
            raise
        return self

    async def _run(self) -> None:
        outcome: LeaseholdError | None = LeaseholdError("FAILED", "the connection to the holder was cancelled")
        try:
            await self._connector.run()
            outcome = None
        except LeaseholdError as error:
            outcome = error
            if self._member.joined:
                log.error("this process cannot stay in the cluster: %s", error)
        except Exception as error:
            log.exception("the connection to the holder failed")
            outcome = LeaseholdError("FAILED", f"the connection to the holder failed: {error!r}")
        finally:
            if not self._member.forked:
                self._member.end(outcome)

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        if self._member.forked:
            return
        try:
            await self.leave()
        except LeaseholdError as failure:
            if error is None:
                raise
            if failure is not error:
                log.error("this process could not leave the cluster in order: %s", failure)
        finally:
            self._member.end(None)
            if self._leave_timer is not None:
                self._leave_timer.cancel()
            self._running.cancel()
            try:
                await asyncio.wait([self._running])
            finally:
                self._in_use = False
                await self._connector.close()
