"""This process as an executor: it joins, leaves, and may join again.

A connector runs in a task of its own, and passes the holder's messages to the `Member`. Joining and leaving wait for
the member to reach the right state. Both have a time limit, in case the holder hangs.
"""

import asyncio
import logging
import re
from collections.abc import Callable
from typing import Any, Protocol

from .admission import Admission
from .assignment import Service
from .errors import LeaseholdError
from .interface import Membership
from .member import Member
from .quotas import Quotas
from .tasks import start_task

log = logging.getLogger("leasehold")

# Joining waits this much longer than `join_timeout`, so that the holder can report its own error first.
JOIN_MARGIN_S = 10.0
# Leaving waits this much longer than the drain and the grace.
LEAVE_MARGIN_S = 25.0
# When the process leaves, the holder waits for running tasks for the grace plus this many times `stop_drain`.
DRAINS_PER_STOP = 1.5
UNFLUSHED = re.compile(r"^(leasehold_executor_unflushed_handovers_total\S* )\d+$", re.MULTILINE)


class Connector(Protocol):
    """Connects a member to a holder: to a real one, or to the testkit's."""

    async def run(self) -> None: ...
    async def close(self) -> None: ...


class Executor:
    """Implements `interface.Lifecycle`. Each join has a `member` and a `membership` of its own."""

    def __init__(
        self, service: Service, options: dict[str, Any], connect: Callable[[Member, Membership], Connector]
    ) -> None:
        """`options` have the holder's names. `connect` is called at each join."""
        self._service = service
        self._options = options
        self._connect = connect
        self.quotas = Quotas(lambda: self.member)
        self.in_use = False
        self._leave_timer: asyncio.TimerHandle | None = None
        self._new_member()

    def _new_member(self) -> None:
        self.member = Member(self._service, self._options)
        self.membership = Admission(self.member, self._options.get("name") or self._options["address"])

    async def __aenter__(self) -> None:
        if self.in_use:
            raise RuntimeError("these shards have joined already; end their `async with`, or call leasehold.join again")

        if self.member.started:
            self._new_member()
        member = self.member
        self._connector = self._connect(member, self.membership)
        self.in_use = True
        member.start()
        self._running = start_task(self._run())

        try:
            limit = self._options.get("join_timeout_ms", 60_000) / 1000 + JOIN_MARGIN_S
            if not await member.changes.until(lambda: member.joined or member.ended, limit):
                member.end(LeaseholdError("UNREACHABLE", "the holder did not become ready within join_timeout"))
            if member.ended:
                await self.wait_until_ended()
        except BaseException as error:
            if not member.shard_count:
                member.end(None)
            await self.__aexit__(type(error), error, None)
            raise

    async def _run(self) -> None:
        outcome: LeaseholdError | None = LeaseholdError("FAILED", "the connection to the holder was cancelled")
        try:
            await self._connector.run()
            outcome = None
        except LeaseholdError as error:
            outcome = error
            if self.member.joined:
                log.error("this process cannot stay in the cluster: %s", error)
        except Exception as error:
            log.exception("the connection to the holder failed")
            outcome = LeaseholdError("FAILED", f"the connection to the holder failed: {error!r}")
        finally:
            if not self.member.forked:
                self.member.end(outcome)

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        if self.member.forked:
            return
        try:
            await self.leave()
        except LeaseholdError as failure:
            if error is None:
                raise
            if failure is not error:
                log.error("this process could not leave the cluster in order: %s", failure)
        finally:
            self.member.end(None)
            if self._leave_timer is not None:
                self._leave_timer.cancel()

            self._running.cancel()
            try:
                await asyncio.wait([self._running])
            finally:
                self.in_use = False
                await self._connector.close()

    async def leave(self) -> None:
        member = self.usable_member()
        if not member.leave and not member.ended:
            member.leave = True
            member.changed()

            drain = self._options.get("stop_drain_ms", 10_000) / 1000
            limit = DRAINS_PER_STOP * drain + member.grace + LEAVE_MARGIN_S
            late = LeaseholdError("FAILED", f"the holder did not leave the cluster within {limit:g} s")
            self._leave_timer = member.loop.call_later(limit, member.end, late)
        await self.wait_until_ended()

    async def wait_until_ended(self) -> None:
        member = self.usable_member()
        await member.changes.until(lambda: member.ended and not member.assignments)
        if member.error is not None:
            raise member.error

    async def run_until(self, stop: asyncio.Event) -> None:
        member = self.member
        async with asyncio.TaskGroup() as group:
            waits = [group.create_task(stop.wait()), group.create_task(member.changes.until(lambda: member.ended))]
            _, unfinished = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            for wait in unfinished:
                wait.cancel()
        await self.leave()

    async def metrics(self) -> str:
        """The holder's metrics, as OpenMetrics text."""
        _, pending = self.usable_member().channel.ask({"type": "metrics"})
        answer = await pending
        if answer["type"] == "error":
            raise LeaseholdError(answer["code"], answer["message"])

        # The holder cannot know whether a flush has finished, so this process fills in its own count.
        return UNFLUSHED.sub(rf"\g<1>{self.member.unflushed}", answer["text"])

    def usable_member(self) -> Member:
        """Raises `LeaseholdError` before the first join, and in a forked child."""
        if why := self.member.unusable():
            raise LeaseholdError("SHARDING_NOT_READY", why)
        return self.member
