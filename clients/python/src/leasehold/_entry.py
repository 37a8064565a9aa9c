"""Admits one call to a shard, on the event loop or in a thread."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import CancelledError
from typing import Generic, Self, TypeVar

from ._assignment import Assignment
from ._clock import now
from ._lease import Lease
from ._locating import Locator
from ._not_mine import NotMine
from ._request import Latest, Request, current, noted

S = TypeVar("S")

# What a thread gives the event loop, beyond its patience, to say why a shard is not served.
LOOP_TIMEOUT_S = 5.0


class Entry(Generic[S]):
    """One call on a shard: `async with`, or `with` in a thread. A hand-over waits for the block; a loss does not."""

    __slots__ = ("_assignment", "_locator", "_patience", "_request", "epoch", "lease", "shard", "state")

    state: S
    """What `on_assigned` or `on_promoted` returned. All calls on the shard share it."""
    epoch: int
    """The fencing token for this call's writes."""
    lease: Lease
    """The lease under which the call was admitted."""
    _assignment: Assignment
    _request: Request | None

    def __init__(self, locator: Locator, shard: int, patience: float) -> None:
        self._locator = locator
        self.shard = shard
        """The shard's number."""
        self._patience = patience

    async def __aenter__(self) -> Self:
        if not self._admit():
            give_up = now() + self._patience
            while not self._admit():
                if refusal := await self._locator.wait_or_refuse(self.shard, give_up):
                    raise noted(refusal)
        return self

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        self._release()

    def __enter__(self) -> Self:
        member, give_up = self._locator.member, now() + self._patience
        if member.is_loop_thread() and not member.forked:
            raise RuntimeError("`with shards.enter()` would block the event loop; use `async with` here")
        while not self._admit():
            if refusal := self._wait_in_thread(give_up):
                raise noted(refusal)
        if self._request is None:
            member.untracked_entries[self.shard] = now()
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        self._release()

    def _wait_in_thread(self, give_up: float) -> NotMine | None:
        locator, member = self._locator, self._locator.member
        if member.unusable() or not member.loop.is_running():
            return locator.not_ready(self.shard, member.unusable() or "the event loop has stopped")
        waiting = asyncio.run_coroutine_threadsafe(locator.wait_or_refuse(self.shard, give_up), member.loop)
        try:
            return waiting.result(min(max(give_up - now(), 0) + LOOP_TIMEOUT_S, threading.TIMEOUT_MAX))
        except (TimeoutError, CancelledError):
            waiting.cancel()
            return locator.not_ready(self.shard, "the event loop is blocked or has stopped")

    def _admit(self) -> bool:
        member, request = self._locator.member, current.get()
        assignment = member.serving.get(self.shard)
        if assignment is None:
            assignment = member.assignments.get(self.shard)
            if assignment is None or not _may_enter_again(request, assignment):
                return False
        # Count first, then check. A hand-over does the reverse, so threads need no lock.
        assignment.running.append(None)
        moment = now()
        if moment >= member.deadline or assignment.ending and not _may_enter_again(request, assignment):
            assignment.end_call()
            return False
        if request is not None:
            request.entered = True
            if request.barred_until and now() < request.barred_until:
                assignment.end_call()
                raise self._locator.not_ready(self.shard, "this request was refused already, and may be repeated")
            request.held.append(assignment)
        assignment.calls += 1
        Latest.entry = moment
        member.called.add(self.shard)
        self._assignment, self._request = assignment, request
        self.state, self.epoch, self.lease = assignment.state, assignment.epoch, assignment.lease
        return True

    def _release(self) -> None:
        # An application may use one entry in several blocks at once, and then only the last request is known.
        if self._request is not None and self._assignment in self._request.held:
            self._request.held.remove(self._assignment)
        self._assignment.end_call()


def _may_enter_again(request: Request | None, assignment: Assignment) -> bool:
    return request is not None and assignment in request.held and assignment.awaits_calls()
