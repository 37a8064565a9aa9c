"""One assignment of one shard, as the service sees it."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TYPE_CHECKING, Any, TypeVar

from ._core.errors import LeaseOver, Over, whole_number

if TYPE_CHECKING:
    from ._core.assignment import Assignment
    from ._core.quotas import Quotas
    from ._shards import Shards

T = TypeVar("T")


class Lease:
    """The right to serve one shard under one epoch. Once it is over, it stays over.

    Everything that is not `async` may be used from any thread.
    """

    __slots__ = ("_assignment", "_shards")

    def __init__(self, assignment: Assignment, shards: Shards[Any]) -> None:
        self._assignment = assignment
        self._shards = shards

    @property
    def shard(self) -> int:
        """The shard's number."""
        return self._assignment.shard

    @property
    def epoch(self) -> int:
        """The fencing token: every new owner gets a higher one. It fits a signed 64-bit column."""
        return self._assignment.epoch

    @property
    def writer(self) -> str:
        """Identifies this process's registration.

        Store it with the epoch. A manager that has lost its data can give out an epoch again, and only the writer then
        tells the two owners apart.
        """
        return self._assignment.writer

    @property
    def valid_for(self) -> float:
        """Seconds that the shard stays yours without a renewal. In a hand-over, at most the rest of the grace."""
        left = self._assignment.time_left()
        if not left:
            self._assignment.note_seen_over()
        return left

    @property
    def is_ending(self) -> bool:
        """Whether a hand-over has begun or the lease is over."""
        return self._assignment.ending or not self.valid_for

    @property
    def shards(self) -> Shards[Any]:
        """The shards of this process. Do not await `leave` in a callback or task: it would wait for its caller."""
        return self._shards

    @property
    def quotas(self) -> Quotas:
        """The cluster's quotas."""
        return self._shards.quotas

    async def ending(self) -> None:
        """Waits until a hand-over begins or the lease is over. Long work must then end."""
        await self._assignment.changes.until(lambda: self._assignment.ending)

    async def over(self) -> Over:
        """Waits until the lease is over, and says how it ended."""
        await self._assignment.changes.until(lambda: self._assignment.ended)
        assert self._assignment.over is not None
        return self._assignment.over

    def spawn(self, work: Awaitable[object]) -> None:
        """Runs `work` as a task of this assignment. It should return soon after `ending()`.

        The task is cancelled when half the grace of a hand-over has passed, or when the shard is lost. It always ends
        before `on_revoked` is called. Work that is spawned after either of those points does not run. If the task
        raises, the shard is given back.
        """
        self._assignment.member.on_loop(self._assignment.spawn, work)

    async def guard(self, work: Awaitable[T]) -> T:
        """Awaits `work`. If the lease ends first, cancels the work and raises `LeaseOver`.

        The lease stays valid during a hand-over. The clock is read each time that the work resumes, so after a pause of
        the process the work goes on only if the shard is still yours.
        """
        return await self._assignment.guard(work)

    async def write(self, work: Awaitable[T]) -> T:
        """Like `guard`, for a write to your storage.

        After three failures in a row, `shard-manager status` reports that this process's writes fail.
        """
        member = self._assignment.member
        try:
            result = await self.guard(work)
        except LeaseOver:
            raise
        except Exception:
            member.failed_writes += 1
            raise
        member.failed_writes = 0
        return result

    def fenced(self, recorded: int) -> None:
        """Reports that storage refused a write because it has the epoch `recorded`. The shard is lost at once."""
        self._assignment.member.on_loop(self._assignment.fenced, whole_number("recorded", recorded))

    def give_back(self, why: object) -> None:
        """Begins an orderly hand-over. The shard is offered to others, and `shard-manager explain` quotes `why`."""
        self._assignment.member.on_loop(self._assignment.give_back, why)

    def add_cost(self, cost: int) -> None:
        """Adds to the shard's load, for placement by load. Each call that is admitted counts as 1 already."""
        self._assignment.count_call(whole_number("cost", cost))

    def __str__(self) -> str:
        return str(self._assignment)

    def __repr__(self) -> str:
        return f"<Lease of {self}>"
