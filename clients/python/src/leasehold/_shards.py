"""The service's handle to its shards. This file alone puts the membership and the objects together."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Generic, Self, TypeVar, Unpack, overload

from ._core.assignment import Assignment
from ._core.caller import Latest
from ._core.clock import now
from ._core.errors import InvalidOption, reason_text
from ._core.executor import Connector, Executor
from ._core.grace import holders_grace_ms
from ._core.interface import Membership
from ._core.link import Link
from ._core.member import Member
from ._core.not_mine import Owner
from ._core.quotas import Quotas
from ._core.release import check_features
from ._entry import Entry
from ._handler import Handler, NoHandler, callback, checked_handler
from ._http.signals import catching_stop
from ._lease import Lease
from ._objects.current import Runtime
from ._objects.definitions.definition import Definition
from ._objects.definitions.handle import Objects
from ._objects.definitions.kind import Kind, checked_kinds
from ._objects.definitions.table import Table
from ._objects.link import StoreLink
from ._objects.owner.store import Store
from ._objects.values.codec import Codec
from ._options import NO_CLUSTER, PACKAGE_OPTIONS, Addresses, Options, for_holder, in_our_names

S = TypeVar("S")
T = TypeVar("T")


@overload
def join(
    managers: Addresses | None = None,
    *,
    handler: Handler[S],
    kinds: Iterable[Kind[Any]] = (),
    **options: Unpack[Options],
) -> Shards[S]: ...
@overload
def join(
    managers: Addresses | None = None,
    *,
    handler: None = None,
    kinds: Iterable[Kind[Any]] = (),
    **options: Unpack[Options],
) -> Shards[None]: ...
def join(
    managers: Addresses | None = None,
    *,
    handler: Handler[Any] | None = None,
    kinds: Iterable[Kind[Any]] = (),
    **options: Unpack[Options],
) -> Shards[Any]:
    """Checks the options, and returns shards that join the cluster in an `async with`, and leave it at its end.

    Raises `InvalidOption`. The `async with` raises `LeaseholdError` if the process cannot join.
    After its end the same shards can join again, as a new member.

    Args:
        managers: Each as `host:port`, in a list or separated by commas. Without it and the option `via`, the
            process joins the cluster of the `shard-manager up` or `dev` that has started it.
        handler: Is called when shards come and go. Objects need none.
        kinds: The kinds of object that this process serves and calls. Every executor of a cluster must list the same
            kinds.
        **options: See [`Options`][leasehold.Options]. With `managers` or `via`, give at least `address` or `name`,
            and `store` for objects.
    """
    handler = checked_handler(handler)
    checked = for_holder({"managers": managers, **options}, handler)

    def connect(member: Member, store: Store) -> Link:
        if "managers" not in checked and "via" not in checked:
            raise InvalidOption(NO_CLUSTER)

        told = {name: value for name, value in checked.items() if name not in PACKAGE_OPTIONS}
        told["grace_ms"] = holders_grace_ms(checked, flushes=member.service.has("on_revoked"))

        second = StoreLink(store) if "store" in checked else None
        return Link(member, told, sidecar=checked.get("socket"), second=second, rename_options=in_our_names)

    shards = Shards(handler, checked, connect)
    shards._serve(kinds)
    return shards


class HandlerService:
    """Implements `assignment.Service` with the service's handler and its objects."""

    def __init__(self, handler: Handler[Any], shards: Shards[Any]) -> None:
        self._handler = handler
        self._shards = shards

    @property
    def has_handler(self) -> bool:
        return not isinstance(self._handler, NoHandler)

    def has(self, name: str) -> bool:
        return callback(self._handler, name) is not None

    def callback(self, name: str) -> Callable[..., Any]:
        method: Callable[..., Any] = getattr(self._handler, name)
        return method

    def lease_of(self, assignment: Assignment) -> Lease:
        return Lease(assignment, self._shards)

    def kinds(self) -> list[str]:
        return self._shards._objects.kind_names()

    def needed_features(self) -> set[str]:
        return self._shards._objects.needed_features()

    def metrics(self) -> str:
        return self._shards._objects.metrics()

    def drop_cache(self, number: int) -> None:
        self._shards._objects.store.catch_up_with_drop(number)


class Shards(Generic[S]):
    """The shards of this process. `join` makes it. Await it only on the event loop on which it joined."""

    def __init__(
        self, handler: Handler[S], options: dict[str, Any], connect: Callable[[Member, Store], Connector]
    ) -> None:
        self.handler = handler
        """The handler that `join` got, or one that does nothing."""
        self._options = options
        self._connect = connect
        self._kinds: list[Kind[Any]] = []
        self._executor = Executor(HandlerService(handler, self), options, self._begin_membership)
        self._objects = Runtime(self._executor.membership, options, in_our_names)

    def _begin_membership(self, member: Member, membership: Membership) -> Connector:
        return self._connect(member, self._objects.store_for(membership))

    def _check_store(self) -> None:
        if "store" not in self._options:
            raise InvalidOption('objects need the option store, such as leasehold.join(…, store="sqlite:objects.db")')

    def _serve(self, kinds: Iterable[Kind[Any]]) -> None:
        """Declares `kinds`, and makes their calls and turns use this process."""
        self._kinds = checked_kinds(kinds)
        for kind in self._kinds:
            self._check_store()
            self._declare(kind._kind)
            kind._runtime = self._objects

    def _declare(self, kind: Definition) -> None:
        member = self._executor.member
        if member.channel.write is not None:
            check_features(member.features, kind.needed_features)

        self._objects.declare(kind)
        # A claim, this process's regular report to its holder, lists the declared kinds. So send a new one.
        if member.channel.write is not None:
            member.on_loop(member.changed)

    def objects(
        self,
        kind: str,
        *,
        initial: Callable[[], T],
        codec: Codec[T] | None = None,
        on_alarm: Callable[[str], object] | None = None,
        max_alarms: int = 256,
        migrate: Callable[[Any], object] | None = None,
        strict: bool = True,
        store_initial: bool = False,
        strict_values: bool = True,
        inserts: Iterable[Table[Any]] = (),
    ) -> Objects[T]:
        """Declares a kind of object, once, before or after joining. It needs `store`. Raises `InvalidOption`.

        A state must load as it was written. It may load as an equal value of its declared type, such as 1 as 1.0. A
        `cached_property` and an attribute that `__post_init__` sets are allowed, and are not stored. A time in a named
        zone is allowed if its class restores the zone. A stored value is still read if it breaks a constraint on a
        field of a plain dataclass or a `TypedDict`, or on a parameter.

        Args:
            kind: Names the rows: 1 to 128 letters, digits, `.`, `_` or `-`.
            initial: Makes the state of a key without a row.
            codec: How states are stored. A JSON value, bytes, a dataclass or a Pydantic model needs no codec. Without
                one, `initial` is called now to find the state's type.
            on_alarm: Called with the key when an object's alarm is due, at least once and outside a turn. If it raises,
                it is called again after a pause. A plain `def` runs in a thread.
            max_alarms: How many calls of `on_alarm` run at a time in this process, 1 to 4,096.
            migrate: Gets each stored state as JSON before it is decoded, and returns it with fields renamed or removed.
                It also gets states that are in the new form already. Any other field that a dataclass or a model does
                not declare stays in the row.
            strict: Can only be `True`. A turn fails if it would drop a stored field that the state's type lacks.
            store_initial: Stores a new object at its first turn, even if the turn changes nothing. That also happens
                without this option if two calls of `initial` differ.
            strict_values: Can only be `True`. A value is refused if its type would change or reject it.
            inserts: Your own tables into which its turns insert rows.
        """
        self._check_store()
        declared = Definition(
            kind,
            initial,
            codec,
            on_alarm,
            max_alarms,
            migrate=migrate,
            strict=strict,
            store_initial=store_initial,
            strict_values=strict_values,
            inserts=inserts,
        )
        self._declare(declared)
        return Objects(self._objects, declared)

    def enter(self, key: str, patience: float = 0.0) -> Entry[S]:
        """Admits one call for `key`, in an `async with`, or raises `NotMine`. A shard that is served here costs no I/O.

        In a thread, use a plain `with`. Under `ShardMiddleware`, a request that is already inside a shard may enter it
        again, even during a hand-over.

        Args:
            key: Decides the shard. Behind a gateway, it must be the key that the request was routed by.
            patience: How many seconds to wait while the shard is loading, moving or without an owner.
        """
        Latest.caller = now()
        return Entry(self._executor, self._executor.membership.shard_of(key), patience)

    def enter_shard(self, shard: int, patience: float = 0.0) -> Entry[S]:
        """Like `enter`, by shard number: for work on a whole shard.

        Args:
            shard: From 0 to `shard_count - 1`.
            patience: How many seconds to wait while the shard is loading, moving or without an owner.
        """
        Latest.caller = now()
        return Entry(self._executor, shard, patience)

    def new_key(self) -> str:
        """An unguessable, URL-safe key on a shard that admits calls here now. Raises `NotMine` if there is none."""
        return self._executor.membership.new_key()

    def held(self) -> list[Lease]:
        """The leases of the shards that admit calls now, in shard order."""
        member = self._executor.member
        serving = dict(member.serving)
        return [serving[shard].lease for shard in sorted(serving)] if now() < member.deadline else []

    def shard_of(self, key: str) -> int:
        """The shard of `key`: `xxh3_64(key) % shard_count`. It never changes."""
        return self._executor.membership.shard_of(key)

    @property
    def shard_count(self) -> int:
        """How many shards the cluster has. It is known once the process has joined."""
        return self._executor.member.known_shard_count()

    async def owner_of(self, key: str) -> Owner | None:
        """The owner of `key`. The answer may be stale, and may be this process.

        Returns `None` if the shard has no owner, or if the holder does not know or cannot be asked.
        """
        return await self._executor.membership.owner_of(self.shard_of(key))

    def unfit(self, why: object) -> None:
        """Reports that this process cannot serve. It hands its shards over, and gets none until `fit` is called."""
        member = self._executor.member
        member.on_loop(member.set_unfit, reason_text(why))

    def fit(self) -> None:
        """Takes back `unfit`. A health check may call either as often as it likes."""
        member = self._executor.member
        member.on_loop(member.set_unfit, None)

    @property
    def ready(self) -> bool:
        """For a readiness probe: the lease is live, and the process is neither unfit nor leaving."""
        member = self._executor.member
        return member.ready and now() < member.deadline and member.unfit is None and not member.leave

    @property
    def settled(self) -> bool:
        """Whether start-up is complete: no shard is loading, has failed to load, or is due to move here.

        A rollout waits for this before it stops the next process. Once true, it stays true.
        """
        return self._executor.member.settled

    @property
    def quotas(self) -> Quotas:
        """The cluster's quotas."""
        return self._executor.quotas

    async def metrics(self) -> str:
        """Metrics of the lease and the objects, as OpenMetrics text. Raises `LeaseholdError` without a holder."""
        of_holder = await self._executor.metrics()
        return self._objects.metrics() + of_holder

    async def leave(self) -> None:
        """Hands every shard over and leaves the cluster.

        Each shard is served until it is handed over, so keep your server open.

        Afterwards `enter` raises a `NotMine` that names the new owner, until the `async with` ends. Raises as `ended`
        does.
        """
        await self._executor.leave()

    async def ended(self) -> None:
        """Waits until the membership has ended for good. Raises `LeaseholdError` if the process could not stay."""
        await self._executor.wait_until_ended()

    async def run_until_signal(self) -> None:
        """Waits for SIGTERM or SIGINT, then leaves.

        If the membership ends first, it returns or raises as `ended` does. Stop your server afterwards.
        """
        self._executor.usable_member()
        with catching_stop() as stop:
            await self._executor.run_until(stop.asked)

    async def __aenter__(self) -> Self:
        await self._executor.__aenter__()
        return self

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        await self._executor.__aexit__(kind, error, traceback)
