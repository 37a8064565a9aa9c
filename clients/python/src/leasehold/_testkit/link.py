"""The testkit's connection for objects.

It passes the store's lines to the cluster, and the holder's lines back as a socket would. Before each request it reports
how far each assignment has come, so that the holder has the leases that the application has.

The connection is made only when objects are first used. So a test of a handler needs no binary.
"""

import asyncio
from collections.abc import Callable
from contextvars import copy_context

from .._core.assignment import Assignment
from .._core.channel import Message
from .._core.clock import now
from .._core.errors import LeaseholdError
from .._core.member import Member
from .._objects.owner.store import Store
from .cluster import Cluster


class ObjectsLink:
    """It serves one membership at a time, on that membership's event loop."""

    _member: Member
    _store: Store

    def __init__(self, cluster: Cluster, on_release: Callable[[], None]) -> None:
        """`on_release` is called after the holder has finished an assignment."""
        self.cluster = cluster
        self._on_release = on_release
        self._has_member = False
        self._is_connected = False
        # Whether the test has frozen the process. The holder then has no lease.
        self.is_frozen = False
        # The stage that was reported last, for each assignment that the member had at that time.
        self._stages: dict[Assignment, str] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._waiters: list[asyncio.Future[None]] = []

    def start(self, member: Member, store: Store) -> None:
        """Raises `LeaseholdError` if the application has declared kinds, and the holder cannot be started."""
        self._member = member
        self._store = store
        self._has_member = True
        # Lines are read in this context. As with a real socket, a method then does not see its caller's context.
        self._context = copy_context()

        if store.kinds or self.cluster.is_open:
            self.request()
        store.unix_ms = self.cluster.now_ms
        store.connected(self._write, reports=False)

    def close(self) -> None:
        was_connected = self._is_connected
        self._stop()
        if was_connected:
            self._report_stages()
            self.cluster.request({"type": "disconnect"})
            self.cluster.unread.clear()

    def _stop(self) -> None:
        self._is_connected = False
        if self._timer is not None:
            self._timer.cancel()
        if self._has_member:
            self._has_member = False
            self._store.disconnected()

    def held(self) -> dict[int, int]:
        """The epoch of each assignment that the holder has not finished, by its shard."""
        return self.cluster.held if self._is_connected else {}

    def update(self) -> None:
        """Reports the assignments that have changed."""
        if self._is_connected and any(self._stages.get(it) != self._stage_of(it) for it in self._assignments()):
            self._write(b"")

    def request(self, command: Message | None = None, *, lines: str = "") -> Message:
        """Makes a request after the reports that are due, and wakes the steps that wait for one."""
        if self._has_member:
            if not self._is_connected:
                self.cluster.request({"type": "connect"})
                self._is_connected = True
            self._report_stages()
        response = self.cluster.request(command, lines=lines)
        self._read_soon()

        for waiter in self._waiters:
            waiter.set_result(None)
        self._waiters.clear()
        return response

    async def run_due(self, until_ms: int | None, timeout: float, *, wait_for_tasks: bool) -> str | None:
        """Waits for the due work, and moves the clock to `until_ms`. It stops early at a failure.

        Returns the name of the work that is unfinished after `timeout` seconds, or `None`.
        """
        deadline = now() + timeout
        self.request()

        while self.cluster.failure is None:
            response = self._step(until_ms, wait_for_tasks=wait_for_tasks)
            if "moved_ms" in response:
                await asyncio.sleep(0)
            elif "busy" not in response:
                break
            elif now() >= deadline:
                return str(response["busy"])
            else:
                await self._await_request(deadline)
        return None

    def _step(self, until_ms: int | None, *, wait_for_tasks: bool) -> Message:
        paused = []
        if self._is_connected:
            self._store.channel.flush()
            self._report_stages()
            self._read_soon()

            # An attempt would time out before its function has begun, if the clock moved now.
            stopwatches = self._store.attempts.stopwatches()
            if None in stopwatches.values() or any(line["type"] == "attempt" for line in self.cluster.unread):
                return {"busy": "the start of the due tasks"}
            paused = [number for number, stopwatch in stopwatches.items() if stopwatch and stopwatch.quota_waits]

        # No time passes, since one of the holder's timers might begin another attempt.
        step = {"type": "step", "until_ms": until_ms, "wait_for_tasks": wait_for_tasks, "paused": paused}
        response = self.cluster.request(step, passes_time=False)
        self._read_soon()
        return response

    async def _await_request(self, deadline: float) -> None:
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        await asyncio.wait([waiter], timeout=min(self.cluster.time_to_next_request(), deadline - now()))
        if not waiter.done():
            self.request()

    def _assignments(self) -> list[Assignment]:
        """Those of the member, and those that it had at the last report. A shard's earlier assignment comes first."""
        return list(dict.fromkeys([*self._stages, *self._member.assignments.values()]))

    def _report_stages(self) -> None:
        for assignment in self._assignments():
            stage = self._stage_of(assignment)
            if assignment not in self._stages:
                self.cluster.held[assignment.shard] = assignment.epoch
            if self._stages.get(assignment) != stage:
                self._stages[assignment] = stage
                report = {"type": "shard", "shard": assignment.shard, "epoch": assignment.epoch, "stage": stage}
                self.cluster.request(report)
            if self._is_dropped(assignment):
                del self._stages[assignment]

    def _is_dropped(self, assignment: Assignment) -> bool:
        return self._member.assignments.get(assignment.shard) is not assignment

    def _stage_of(self, assignment: Assignment) -> str:
        if self.is_frozen or (assignment.over is not None and assignment.over.lost is not None):
            return "lost"
        if self._is_dropped(assignment):
            return "released"
        if assignment.ending:
            return "leaving"
        return "serving" if assignment.admits else "loading"

    def _write(self, lines: bytes) -> None:
        try:
            self.request(lines=lines.decode())
        except LeaseholdError as error:
            self._member.loop.call_soon(self._fail, error, context=self._context)

    def _fail(self, error: LeaseholdError) -> None:
        """Ends the membership, so that what waits for the holder fails, and the end of the test raises `error`."""
        self._member.end(error)
        self._stop()

    def _read_soon(self) -> None:
        """Acts on the last responses, but not in the stack of the code that has made the requests."""
        if not self._is_connected:
            return

        loop = self._member.loop
        if self.cluster.unread or self.cluster.has_released:
            loop.call_soon(self._read, context=self._context)

        if self._timer is not None:
            self._timer.cancel()
        self._timer = loop.call_later(self.cluster.time_to_next_request(), self._write, b"", context=self._context)

    def _read(self) -> None:
        if not self._is_connected:
            return

        # Lines that arrive meanwhile wait for the next iteration of the event loop.
        for _ in range(len(self.cluster.unread)):
            self._store.receive(self.cluster.unread.popleft())

        if self.cluster.has_released:
            self.cluster.has_released = False
            self._on_release()
