"""The objects of one membership: their cache, their requests to the holder, and their alarms."""

import time
from collections.abc import Callable, Mapping
from typing import Any

from ._access import ShardLeft
from ._alarms import Alarms
from ._assignment import Assignment
from ._cache import Cache
from ._channel import Message
from ._kind import MAX_KEY_BYTES, Kind, check_key
from ._locating import Locator
from ._not_mine import NotMine, no_shard
from ._pacer import Pacer
from ._request import current, noted
from ._store_channel import StoreChannel
from ._turn import last_turn

DEFAULTS = {
    "store_timeout_ms": 10_000,
    "cache_objects": 100_000,
    "cache_bytes": 256 * 1024 * 1024,
    "cache_idle_ms": 300_000,
}


class Store:
    """It does no I/O itself."""

    def __init__(self, locator: Locator, options: dict[str, Any], kinds: Mapping[str, Kind]) -> None:
        options = DEFAULTS | options
        self._locator, self.member, self.kinds = locator, locator.member, kinds
        self.cache = Cache(options["cache_objects"], options["cache_bytes"], options["cache_idle_ms"] / 1000)
        self.channel = StoreChannel(options["store_timeout_ms"] / 1000)
        self.alarms = Alarms(self)
        self.pacer = Pacer()
        self.waiting_turns = 0
        # The clock of alarms. The testkit replaces it.
        self.unix_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000

    def connected(self, write: Callable[[bytes], None]) -> None:
        self.channel.connect(write)
        for kind in list(self.kinds.values()):
            self.alarms.subscribe(kind)

    def receive(self, message: Message) -> None:
        if message["type"] in ("committed", "object", "result", "error"):
            self.channel.answer(message)
        elif message["type"] == "alarm":
            self.alarms.receive(message)
        elif message["type"] == "drop_cache":
            self.cache.drop_rows()
            self.channel.tell({"type": "cache_dropped", "drop": message["drop"]})

    async def wait_after_stall(self) -> None:
        """Comes before `admit`, which cannot wait for the holder's answer."""
        if self.member.is_loop_thread():
            await self.member.stall.wait()

    def admit(self, key: str) -> tuple[Assignment, bool]:
        """The assignment of `key`, and whether the caller's request or turn holds it already. Raises `ShardLeft`."""
        check_key("key", key, MAX_KEY_BYTES)
        member = self.member
        if not member.shard_count or member.forked:
            raise noted(no_shard(member.unusable() or "this process has not joined"))
        if not member.is_loop_thread():
            raise RuntimeError("use objects on the event loop on which the shards joined")
        shard = member.shards.shard_of(key)
        assignment = member.assignments.get(shard)
        if assignment is None or not assignment.alive():
            raise ShardLeft
        request, turn = current.get(), last_turn.get()
        is_held = request is not None and assignment in request.held
        is_held |= turn is not None and turn.task is not None and turn.assignment is assignment
        if not is_held and shard not in member.serving:
            raise ShardLeft
        return assignment, is_held

    async def refusal(self, key: str) -> NotMine:
        """What the service gets for `ShardLeft`."""
        shard = self.member.shards.shard_of(key)
        found = await self._locator.wait_or_refuse(shard, give_up=0)
        return noted(found or self._locator.not_ready(shard, f"the lease of shard {shard} changed during the call"))

    def metrics(self) -> str:
        """The metrics that the holder cannot know, in the OpenMetrics text format."""
        turns = {
            f'_total{{kind="{kind.name}",outcome="{outcome}"}}': count
            for kind in self.kinds.values()
            for outcome, count in kind.turns.items()
        }
        families = [
            ("turns", "counter", "Turns by kind and outcome.", turns),
            ("waiting_turns", "gauge", "Turns that wait for their key.", {"": self.waiting_turns}),
            ("cached", "gauge", "Objects in memory.", {"": len(self.cache.objects)}),
            ("cached_bytes", "gauge", "Encoded size of the objects in memory.", {"": self.cache.bytes}),
            ("evictions", "counter", "Objects that left a full cache or were idle.", {"_total": self.cache.evictions}),
        ]
        lines = []
        for name, form, meaning, samples in families:
            lines += [f"# HELP leasehold_objects_{name} {meaning}\n", f"# TYPE leasehold_objects_{name} {form}\n"]
            lines += [f"leasehold_objects_{name}{suffix} {value}\n" for suffix, value in samples.items()]
        return "".join(lines)
