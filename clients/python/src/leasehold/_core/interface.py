"""What objects and middleware see of the membership, and what the membership sees of them.

Times are those of `clock.now`. Use everything on the event loop, unless a docstring allows other threads.

A stall is a time in which the event loop was blocked. If the lease's deadline has passed during a stall, the process
asks the holder whether it still has its shards, and work waits for the answer.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Protocol, TypeVar

from .channel import Message
from .not_mine import NotMine
from .watch.running_file import RunningFile

T = TypeVar("T")


class HeldShard(Protocol):
    """One shard under one epoch, from its load until its release. `str` names both."""

    shard: int
    epoch: int
    # Whether a hand-over has begun or the lease is over.
    ending: bool
    # Whether the lease is over.
    ended: bool
    # When the hand-over began, and when its grace ends. Both are infinite until it begins.
    ending_since: float
    grace_end: float
    # The seconds that `use_reserve` adds to the grace.
    reserve: float
    # Functions that are called when a hand-over begins, when its grace gets shorter, and when the lease ends.
    watchers: set[Callable[[], None]]

    @property
    def admits(self) -> bool:
        """Whether the shard is loaded and not ending. This does not read the clock."""

    def alive(self) -> bool:
        """Whether the lease is valid. This reads the clock, and ends the lease if its time is over.

        Code that can await should use `confirm`, which lets the shard survive a stall.
        """

    def must_wait(self) -> bool:
        """Reads the clock, and says whether the holder has yet to decide on the lease after a stall."""

    async def confirm(self) -> bool:
        """Like `alive`, but after a stall it first waits for the holder's decision."""

    async def guard(self, work: Awaitable[T]) -> T:
        """Awaits `work`. If the lease ends first, cancels the work and raises the result of `error`."""

    def error(self) -> Exception:
        """The error to raise for work that the end of the lease has stopped."""

    def awaits_calls(self) -> bool:
        """Whether the lease is valid, and a hand-over, if there is one, still waits for calls."""

    def count_call(self, cost: int = 1) -> None:
        """Adds to the shard's load, for a call that bypasses `admit`, such as a cached read."""

    def begin_work(self) -> None:
        """Makes a hand-over wait for `end_work`."""

    def end_work(self) -> None:
        """Ends one `begin_work`."""

    def use_reserve(self) -> None:
        """Lengthens the hand-over, so that the flush can follow a call that takes the whole grace."""


class Call(Protocol):
    """One admitted call. A hand-over waits for it; a loss does not."""

    @property
    def held(self) -> HeldShard:
        """The shard that has admitted the call."""

    def end(self) -> None:
        """Ends the call. Call this once, from any thread."""


class HeartbeatWait(Protocol):
    """Lets the lease be renewed between the steps of the service's code. Use it on the event loop only."""

    def must_wait(self) -> bool:
        """Whether a step must wait for the holder's answer: to an overdue claim, or after a stall."""

    def defers(self, callback: Callable[[], None]) -> bool:
        """If steps must wait, arranges for `callback` to run afterwards, and returns `True`. It must then ask again."""

    async def wait(self) -> None:
        """Returns when a step may begin."""

    def send_if_overdue(self) -> None:
        """Call this before a step that cannot wait. The claim alone makes the holder keep the shards."""


class Membership(Protocol):
    """The time from one join until the process has left. A process that joins again has a new membership."""

    @property
    def id(self) -> str | None:
        """The id by which gateways know this process, once the holder has told it."""

    @property
    def proof_keys(self) -> Sequence[bytes] | None:
        """The keys under which a gateway's proof is accepted, or `None` if requests need no proof."""

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop on which the process has joined."""

    @property
    def has_joined(self) -> bool:
        """Whether the process knows its cluster. It stays true after the end."""

    @property
    def ended(self) -> bool:
        """Whether the membership has ended for good."""

    @property
    def serves_any(self) -> bool:
        """Whether some shard is loaded and not ending."""

    @property
    def grace(self) -> float:
        """The seconds that a hand-over waits."""

    @property
    def time_to_flush(self) -> float:
        """The seconds that a hand-over needs after its last call was cancelled."""

    @property
    def features(self) -> list[str]:
        """The optional parts of the protocol that the holder has."""

    @property
    def heartbeat(self) -> HeartbeatWait:
        """Whatever begins a step of the service's code asks this first."""

    @property
    def running_file(self) -> RunningFile:
        """Where the holder sees what this process runs."""

    @property
    def entries_without_caller(self) -> Mapping[int, float]:
        """A copy of the times at which a thread without a `Caller` last entered each shard."""

    def why_unusable(self) -> str | None:
        """Why this process cannot look up a key's shard, or `None` if it can."""

    def is_loop_thread(self) -> bool:
        """Whether the caller runs on `loop`. Any thread may ask."""

    def is_valid_on_loop(self, time: float) -> bool:
        """Whether the caller runs on `loop`, and the lease is valid at `time`. Any thread may ask."""

    def on_loop(self, function: Callable[[], None]) -> None:
        """Calls `function` now if this is the event loop's thread, and else soon."""

    def shard_of(self, key: str) -> int:
        """The shard of `key`. Raises `LeaseholdError` unless the process `has_joined`."""

    def held(self, shard: int) -> HeldShard | None:
        """The shard, if this process has it. It may be loading or ending."""

    async def loaded(self, shard: int, epoch: int, patience: float) -> HeldShard | None:
        """The shard, once it has loaded under `epoch`. It waits for `patience` seconds at most."""

    def admit(self, shard: int) -> Call | None:
        """Admits a call for the current `Caller`, if that is possible now.

        Raises `NotMine` if the caller is barred: its request was refused already, and may be repeated elsewhere.
        """

    async def refusal(self, shard: int) -> NotMine:
        """Tells a caller why its call was not served here, and where the shard is."""

    async def wait_after_stall(self) -> None:
        """Returns at once, unless the holder has yet to decide on the lease after a stall."""

    def defer_after_stall(self, callback: Callable[[], None]) -> bool:
        """If the holder has yet to decide after a stall, arranges for `callback` to run then, and returns `True`."""


class Lifecycle(Protocol):
    """Joining and leaving, for a server that does both for its application. Each step may raise `LeaseholdError`."""

    # Whether the process is within its `async with`.
    in_use: bool

    @property
    def membership(self) -> Membership:
        """The current membership.

        Before the first join, this is the membership that the join will use. After leaving, it is the one that has
        ended.
        """

    async def __aenter__(self) -> object:
        """Joins."""

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        """Leaves, and closes the connection to the holder."""

    async def leave(self) -> None:
        """Hands every shard over."""

    async def wait_until_ended(self) -> None:
        """Waits until the membership has ended for good."""

    async def run_until(self, stop: asyncio.Event) -> None:
        """Waits for `stop` or the end of the membership, and leaves."""


@dataclass(frozen=True, slots=True)
class HolderAddress:
    """How to open another connection to the holder that keeps the lease."""

    path: str
    # The id that the holder must give in its `hello`.
    holder: str
    # The fields of a `hello` that name this process.
    hello: Message
    # Makes a socket that a forked child does not keep open.
    new_socket: Callable[[], AbstractContextManager[socket.socket]]


class SecondConnection(Protocol):
    """A part that talks to the holder on a connection of its own, so that it cannot delay a renewal."""

    async def run(self, address: HolderAddress) -> None:
        """Starts when the holder has joined the cluster, and is cancelled when the first connection ends."""

    def after_fork(self) -> None:
        """Runs in a forked child, which must send nothing."""
