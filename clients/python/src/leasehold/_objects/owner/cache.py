"""The objects in memory, and when they leave it.

Only a shard's owner writes its rows, so a cached row stays valid for as long as the assignment lasts. An object is
pinned while an access or a request uses it. Unpinned objects are evicted when the cache is full or they have been idle,
the least recently used first. All objects of a shard leave when its assignment ends.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Protocol

from ..._core.clock import now
from ..._core.interface import HeldShard, Membership
from ..definitions.definition import Definition, Encoded
from ..errors import ObjectError
from ..values.json import size_of

if TYPE_CHECKING:
    from .access import Access
    from .change import Change

# Idle objects are evicted together, at most this often.
SWEEP_S = 0.1
NO_LOGS: Mapping[str, int] = MappingProxyType({})


class Observer(Protocol):
    """The live instance of an object. Its methods must not raise."""

    def committed(self, change: Change, by: Access) -> None:
        """A turn has succeeded, and the cache has its outcome. The change may have needed no write."""

    def row_dropped(self) -> None:
        """The cached row is no longer known to match the database."""


class Cached:
    """One object under one assignment. While it is `loaded`, `data`, `version`, `alarm` and `logs` match its row."""

    __slots__ = (
        "alarm",
        "alarm_sets",
        "commit_waiters",
        "data",
        "encoded_here",
        "failed_at",
        "key",
        "kind",
        "listeners",
        "loaded",
        "loading",
        "logs",
        "observer",
        "pins",
        "shard",
        "shared",
        "sharing",
        "size",
        "stamp",
        "table_failure",
        "turns",
        "undecodable",
        "used_at",
        "version",
    )

    def __init__(self, shard: CachedShard, kind: Definition, key: str) -> None:
        self.shard = shard
        self.kind = kind
        self.key = key
        self.loaded = False
        self.loading = False
        self.encoded_here = False
        self.undecodable = False

        # The encoded state, or `None` if there is no row.
        self.data: Encoded | None = None
        self.alarm: int | None = None
        # The last number of each log.
        self.logs = NO_LOGS
        self.version = 0
        self.size = 0
        self.pins = 0
        # An opaque value from the holder. After a restore of the database, a version number may be used again, and the
        # stamp tells those two versions apart.
        self.stamp: str | None = None

        # How many turns have assigned to the alarm, or may have.
        self.alarm_sets = 0
        self.used_at = 0.0
        # When the object's last request failed because the database or a table was unavailable, or else 0.
        self.failed_at = 0.0
        # The holder's text for that failure, if a table was its cause.
        self.table_failure: str | None = None
        # The decoded state that watchers share, once one has asked for it.
        self.shared: tuple[Any] | None = None

        # The key's queue. The first access has the turn, and the others wait for it.
        self.turns: list[Access] = []
        # How many more runs wait without a place of their own in `turns`, because they share a batch.
        self.sharing = 0
        # The accesses that wait for the next load or commit, in order of arrival.
        self.listeners: dict[Access, None] = {}
        # The reads that wait for the commit that is under way. `None` if no commit is.
        self.commit_waiters: list[Callable[[], None]] | None = None
        self.observer: Observer | None = None

    def drop_row(self) -> None:
        """Makes the object load again before it is served."""
        self.loaded = False
        if self.observer is not None:
            self.observer.row_dropped()

    def begin_commit(self) -> None:
        """Makes reads wait until `end_commit`.

        Other processes may see the commit in the database before its answer arrives here. A read from the cache would
        then return an older state than they have seen.
        """
        self.commit_waiters = []

    def end_commit(self) -> None:
        """Call it once the commit's outcome is in memory."""
        waiters = self.commit_waiters
        self.commit_waiters = None
        for waiter in waiters or ():
            waiter()

    def decode(self) -> Any:
        """A copy of the state."""
        try:
            return self.kind.decode(self.key, self.data)
        except ObjectError:
            self.undecodable = True
            raise

    def decode_shared(self) -> Any:
        """The decoded state. All callers share one value until the state changes."""
        if self.shared is None:
            self.shared = (self.decode(),)
        return self.shared[0]

    def encoded(self) -> Encoded:
        return self.kind.encode(self.key, self.decode_shared()) if self.data is None else self.data

    def __str__(self) -> str:
        return f"{self.kind.name} {self.key!r}"


class CachedShard:
    """The objects of one assignment. It wakes their accesses in a hand-over, and cancels them at half the grace."""

    def __init__(self, cache: Cache, assignment: HeldShard) -> None:
        self._cache = cache
        self.assignment = assignment
        self.objects: set[Cached] = set()
        self.accesses: dict[Access, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        assignment.watchers.add(self._check_hand_over)
        self._check_hand_over()

    def turns_are_over(self) -> bool:
        """Whether the lease has ended, or half the grace of a hand-over has passed."""
        return not self.assignment.alive() or (self.assignment.ending and now() >= self._half_grace())

    def _half_grace(self) -> float:
        return (self.assignment.ending_since + self.assignment.grace_end) / 2

    def _check_hand_over(self) -> None:
        assignment = self.assignment
        if not assignment.ending:
            return

        if self._timer is not None:
            self._timer.cancel()
        left = 0 if assignment.ended else self._half_grace() - now()
        if left > 0:
            self._timer = self._cache.membership.loop.call_later(left, self._check_hand_over)

        # A live instance closes its access when it is cancelled, so the loop needs a copy.
        for access in list(self.accesses):
            access.wake()
            if left <= 0:
                access.cancel()

        if assignment.ended:
            assignment.watchers.discard(self._check_hand_over)
            self._cache.drop_shard(self)


class Cache:
    """The objects of one membership, by kind and key."""

    def __init__(self, membership: Membership, max_objects: int, max_bytes: int, max_idle: float) -> None:
        self.membership = membership
        self._max_objects = max_objects
        self._max_bytes = max_bytes
        self._max_idle = max_idle
        self.objects: dict[tuple[Definition, str], Cached] = {}
        self.bytes = 0
        self.evictions = 0
        # How often `drop_rows` was called.
        self.drops = 0
        self._shards: dict[HeldShard, CachedShard] = {}
        self._unpinned: OrderedDict[Cached, None] = OrderedDict()
        self._timer: asyncio.TimerHandle | None = None

    def pin(self, assignment: HeldShard, kind: Definition, key: str) -> Cached:
        """Finds or adds an object of an assignment that has not ended."""
        cached = self.objects.get((kind, key))
        if cached is None:
            if assignment not in self._shards:
                self._shards[assignment] = CachedShard(self, assignment)
            cached = self.objects[kind, key] = Cached(self._shards[assignment], kind, key)
            cached.shard.objects.add(cached)
        elif not cached.pins:
            del self._unpinned[cached]
        cached.pins += 1
        return cached

    def unpin(self, cached: Cached) -> None:
        cached.pins -= 1
        if cached.pins or cached.shard.assignment.ended:
            return
        cached.shared = None
        # A row that cannot be decoded is not kept, so that a repair in the database takes effect.
        if not cached.loaded or cached.undecodable:
            self._drop(cached)
            return

        cached.used_at = now()
        self._unpinned[cached] = None
        self._make_room()
        if self._timer is None:
            self._sweep()

    def drop_if_unpinned(self, cached: Cached) -> None:
        if cached in self._unpinned:
            self._drop(cached)

    def get_if_readable(self, kind: Definition, key: str) -> Cached | None:
        """The object, if this thread may read it now without waiting. The read delays its eviction."""
        cached = self.objects.get((kind, key))
        time = now()
        if cached is None or not cached.loaded or cached.undecodable or cached.shard.assignment.ending:
            return None
        if cached.commit_waiters is not None or not self.membership.is_valid_on_loop(time):
            return None
        if not cached.pins:
            cached.used_at = time
            self._unpinned.move_to_end(cached)
        return cached

    def set_data(self, cached: Cached, data: Encoded | None) -> None:
        if not cached.shard.assignment.ended:
            size = size_of(data)
            self.bytes += size - cached.size
            cached.data = data
            cached.size = size
            cached.shared = None
            self._make_room()

    def drop_rows(self) -> None:
        """Makes every object load again, because the database has gone back to an earlier state.

        An object that is in use keeps its data until then, since a block may be running on it.
        """
        self.drops += 1
        for cached in list(self._unpinned):
            self._drop(cached)
        for cached in list(self.objects.values()):
            cached.drop_row()
            for listener in cached.listeners:
                listener.wake()

    def drop_shard(self, shard: CachedShard) -> None:
        del self._shards[shard.assignment]
        for cached in list(shard.objects):
            self._drop(cached)
        if not self._shards and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _make_room(self) -> None:
        while (len(self.objects) > self._max_objects or self.bytes > self._max_bytes) and self._unpinned:
            self._evict(next(iter(self._unpinned)))

    def _sweep(self) -> None:
        self._timer = None
        while self._unpinned:
            oldest = next(iter(self._unpinned))
            if (left := oldest.used_at + self._max_idle - now()) > 0:
                self._timer = asyncio.get_running_loop().call_later(max(left, SWEEP_S), self._sweep)
                return
            self._evict(oldest)

    def _evict(self, cached: Cached) -> None:
        self.evictions += 1
        self._drop(cached)

    def _drop(self, cached: Cached) -> None:
        del self.objects[cached.kind, cached.key]
        self._unpinned.pop(cached, None)
        cached.shard.objects.remove(cached)
        self.bytes -= cached.size
