"""The objects of one membership: their cache, their requests to the holder, their methods, tasks, alarms and
live instances.

`Store` puts these parts together, and passes each line from the holder to the right one. It does no I/O itself.
"""

import time
from collections.abc import Callable, Mapping
from typing import Any

from ..._core.caller import current, noted
from ..._core.channel import Message
from ..._core.interface import HeldShard, Membership
from ..._core.not_mine import NotMine, no_shard
from ..._core.watch.work import Sort, Work
from ..caller.requests import Requests
from ..channel import StoreChannel
from ..definitions.definition import MAX_KEY_BYTES, Definition, check_key
from ..live.registry import Registry
from ..pacer import Pacer
from ..scheduler import Scheduler
from .access import ShardLeft
from .alarms import Alarms
from .attempts import Attempts
from .block import last_turn
from .cache import Cache
from .figures import Figures
from .holds import Holds
from .local_calls import LocalCalls
from .long_turns import LongTurns
from .peeks import answer_peek
from .rows import Derivations
from .run_intake import RunIntake
from .stopwatches import Stopwatches

DEFAULTS = {
    "store_timeout_ms": 10_000,
    "cache_objects": 100_000,
    "cache_bytes": 256 * 1024 * 1024,
    "cache_idle_ms": 300_000,
}


class Store:
    """Implements `link.Receiver`."""

    def __init__(
        self,
        membership: Membership,
        options: dict[str, Any],
        kinds: Mapping[str, Definition],
        rename_options: Callable[[str], str],
    ) -> None:
        options = DEFAULTS | options
        self.membership = membership
        self.kinds = kinds
        self.rename_options = rename_options
        self.cache = Cache(
            membership, options["cache_objects"], options["cache_bytes"], options["cache_idle_ms"] / 1000
        )
        self.channel = StoreChannel(
            options["store_timeout_ms"] / 1000, membership.defer_after_stall, lambda: membership.ended
        )

        self.heartbeat = membership.heartbeat
        self.scheduler = Scheduler(lambda: self.unix_ms(), self.heartbeat)
        self.stopwatches = Stopwatches(self.channel)
        self.alarms = Alarms(self)
        self.attempts = Attempts(self)
        self.runs = RunIntake(self)
        self.local_calls = LocalCalls(self)
        self.derivations = Derivations(self)
        self.figures = Figures(self.channel, kinds)
        self.holds = Holds()
        self.live = Registry(self)
        self.long_turns = LongTurns(self.channel)
        self.pacer = Pacer()
        self.requests = Requests(membership, self.channel, self.pacer, self.cache, self.local_calls)

        self.waiting_turns = 0
        # The number of the last `drop_cache` on this connection.
        self._drop = 0
        # The clock of alarms and timers. The testkit replaces it.
        self.unix_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000

    def connected(self, write: Callable[[bytes], None], *, reports: bool = True) -> None:
        """With `reports`, the holder is told of long turns, blocks and live objects. The testkit has no use for that."""
        self.channel.connect(write)
        self.holds.replace([])
        for kind in list(self.kinds.values()):
            self.announce(kind)
        self.attempts.connected()
        self.local_calls.connected()
        if reports:
            self.long_turns.start()
            self.figures.start()

    def announce(self, kind: Definition) -> None:
        """Tells the holder of the kind's tables, before any other line of that kind, and asks for its alarms."""
        if kind.tables:
            self.channel.tell_unnumbered(kind.tables.line())
        self.alarms.subscribe(kind)

    def disconnected(self) -> None:
        self._drop = 0
        self.attempts.disconnected()
        self.channel.disconnect()
        self.runs.forget_all()
        self.derivations.forget_all()
        self.stopwatches.forget_all()
        self.long_turns.stop()
        self.figures.stop()

    def receive(self, message: Message) -> None:
        if "to" in message:
            self.channel.answer(message)
        elif message["type"] == "run":
            self.runs.receive(message)
        elif message["type"] == "operation":
            self.runs.receive_operation(message)
        elif message["type"] == "peek":
            answer_peek(self, message)
        elif message["type"] == "withdraw":
            self.runs.withdraw(message["run"])
        elif message["type"] == "unsettled":
            self.local_calls.note_id(message)
        elif message["type"] == "attempt":
            self.attempts.begin(message)
        elif message["type"] == "stop_attempt":
            self.attempts.stop(message["attempt"], message["why"])
        elif message["type"] == "alarm":
            self.alarms.receive(message)
        elif message["type"] == "derive":
            self.derivations.receive(message)
        elif message["type"] == "held":
            self.holds.replace(message["work"])
        elif message["type"] == "drop_cache":
            self._drop = message["drop"]
            self.cache.drop_rows()
            self.channel.tell({"type": "cache_dropped", "drop": message["drop"]})

    def work(self, kind: str, key: str, name: str, sort: Sort | None = None) -> Work:
        """One call of a key's code. Background work has no `sort`."""
        return Work(self.membership.running_file, kind, key, name, sort)

    def catch_up_with_drop(self, number: int) -> None:
        """Drops the cache if a renewal names a `drop_cache` that has not been read yet.

        The renewal and the `drop_cache` line come on different connections, so after a stall the renewal may be read
        first.
        """
        if number > self._drop:
            self.cache.drop_rows()

    async def wait_after_stall(self) -> None:
        """Waits for the holder's decision after a stall. Call it before `admit`, which cannot wait."""
        if self.membership.is_loop_thread():
            await self.membership.wait_after_stall()

    def admit(self, key: str) -> tuple[HeldShard, bool]:
        """Returns the assignment of `key`, and whether the running code has already entered that shard.

        It may have entered as a caller, or by a turn that is still running. Raises `ShardLeft` if the shard does not
        admit it.
        """
        check_key("key", key, MAX_KEY_BYTES)
        membership = self.membership
        if why := membership.why_unusable():
            raise noted(no_shard(why))
        if not membership.is_loop_thread():
            raise RuntimeError("use objects on the event loop on which the shards joined")

        assignment = membership.held(membership.shard_of(key))
        if assignment is None or not assignment.alive():
            raise ShardLeft

        caller = current.get()
        turn = last_turn.get()
        is_held = caller is not None and assignment in caller.held
        is_held |= turn is not None and turn.task is not None and turn.assignment is assignment
        if not is_held and not assignment.admits:
            raise ShardLeft
        return assignment, is_held

    async def refusal(self, key: str) -> NotMine:
        """The error that the service gets in place of `ShardLeft`."""
        return await self.membership.refusal(self.membership.shard_of(key))
