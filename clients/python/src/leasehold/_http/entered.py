"""Runs a request whose shard the middleware has entered, and ends the request when the shard moves or is lost.

An ordinary request may use the whole grace of a hand-over. After that, or when the shard is lost, it is broken off: the
application is cancelled, and the caller gets a 504 or a broken connection.

A subscription, which is a WebSocket or the event stream of a GET, would never finish. So it is ended as soon as the
hand-over begins, and its client can connect to the next owner. A live object ends its own connections, after it has
saved and sent its last output, so those get the time for that.
"""

import asyncio
import logging
import math
from contextlib import suppress
from contextvars import copy_context

from .._core import scope as work
from .._core.clock import now
from .._core.errors import LeaseholdError, LeaseOver
from .._core.interface import Call, Membership
from .._core.responses import PROBLEM_HEADERS, problem_body
from .reply import Reply, SocketClosed
from .request import Request
from .types import App, Event, Receive, Scope

log = logging.getLogger("leasehold")

SERVICE_RESTART = 1012
# How long a hand-over gives a subscription to read its last messages, or to notice the disconnect.
SILENCE_S = 1.0
# How long a cancelled request may take to unwind before its entry is released anyway.
UNWIND_S = 0.05
# How many iterations of the event loop a framework gets to act on a disconnect before it is cancelled. Django cancels
# its view only on a disconnect, and leaves the view running if Django itself is cancelled.
DISCONNECT_TURNS = 8


class EnteredRequest(work.Scope):
    """One request inside its shard.

    The application runs in a task of its own. So if it resists cancellation, it delays neither the answer to the caller
    nor the shard's flush.
    """

    _task: asyncio.Task[None]

    def __init__(
        self,
        membership: Membership,
        call: Call,
        request: Request,
        receive: Receive,
        reply: Reply,
        max_upload_pause: float,
    ) -> None:
        """Takes over the admitted `call`, and ends it when the application is done or is given up."""
        super().__init__()
        self._membership = membership
        self._admitted = call
        self._assignment = call.held
        self._request = request
        self._server_receive = receive
        self._reply = reply
        self._uploading = not reply.is_websocket
        self._max_upload_pause = max_upload_pause

        # The calls of `receive` that wait now. Each has a timeout by which it can be interrupted, and its start time.
        self._receiving: dict[asyncio.Timeout, float] = {}
        # Whether the application is told that its client has gone.
        self._disconnected = False
        # Whether the admitted call has been ended, so that a hand-over does not wait for this request.
        self._released = False
        self._timer: asyncio.TimerHandle | None = None
        self._reserve_timer: asyncio.TimerHandle | None = None
        # Why the request was broken off.
        self._why = ""

    def alive(self) -> bool:
        self._assignment.alive()  # A loss calls `_check_hand_over`.
        return not self.ended

    def may_go_on(self) -> bool:
        """Like `alive`, for any thread."""
        return self.alive() if self._membership.is_loop_thread() else not self.ended

    def must_wait(self) -> bool:
        return self._assignment.must_wait()

    async def wait_after_stall(self) -> None:
        await self._membership.wait_after_stall()

    def error(self) -> Exception:
        return self._assignment.error() if self._assignment.ended else LeaseholdError("OUTCOME_UNKNOWN", self._why)

    async def run(self, app: App, scope: Scope) -> None:
        context = copy_context()
        self._task = self.start(self._call(app, scope), context)
        self._task.add_done_callback(lambda _: self._release())
        self._assignment.watchers.add(self._check_hand_over)
        self._request.on_connection_end = self._check_hand_over
        self._check_hand_over()

        try:
            await self.changes.until(lambda: self._released or self.ended)
        except asyncio.CancelledError:
            self._task.cancel()
            await self.changes.until(lambda: self._released)
            raise

        if self.ended:
            await self._end_answer()
            await self.changes.until(lambda: self._released)
            return

        # Outer middleware may read what the application has set.
        for variable, value in context.items():
            variable.set(value)
        self._task.result()

    async def _call(self, app: App, scope: Scope) -> None:
        try:
            await app(scope, self._receive, self._send)
        except SocketClosed:
            pass
        except Exception as error:
            if await self.confirm():
                raise
            if not isinstance(error, LeaseOver) and not isinstance(error.__context__, SocketClosed):
                log.exception("%s failed after it was ended", self._reply)

    async def _send(self, event: Event) -> None:
        """The application's `send`. Once the request has been ended, events are dropped."""
        if await self.confirm():
            await self._reply.send(event)
            self._check_hand_over()
            return

        await asyncio.sleep(0)  # A loop that only sends must be cancellable.
        if event["type"] == "websocket.send":
            raise SocketClosed("the WebSocket is closed")

    async def _receive(self) -> Event:
        """The application's `receive`. Once the request has been ended, it reports a disconnect."""
        event = None if self._disconnected else await self._next_event()
        if not await self.confirm() and self._assignment.ended:
            self._disconnect()

        if event is not None and not self._disconnected:
            self._uploading &= bool(event.get("more_body"))
            self._reply.complete |= event["type"] == "websocket.disconnect"
            return event

        if self._reply.is_websocket:
            return {"type": "websocket.disconnect", "code": SERVICE_RESTART}
        if self._uploading and not self._reply.is_subscription:
            # A body parser might take a disconnect for the end of the body, and begin the endpoint.
            raise asyncio.CancelledError
        return {"type": "http.disconnect"}

    async def _next_event(self) -> Event | None:
        """The server's next event, or `None` if `_disconnect` comes first."""
        interruption = asyncio.timeout(None)
        try:
            async with interruption:
                self._receiving[interruption] = now()
                self._check_hand_over()
                return await self._server_receive()
        except TimeoutError:
            if not interruption.expired():
                raise
            return None
        finally:
            del self._receiving[interruption]

    def _check_hand_over(self) -> None:
        """If the shard is going, ends the request when its time is up, or sets a timer to check again."""
        assignment = self._assignment
        reply = self._reply
        if not assignment.ending or self.ended or self._released:
            return

        if self._timer is not None:
            self._timer.cancel()
        if self._reserve_timer is None and not assignment.ended:
            # The reserve is extra time for the flush. Add it to the hand-over only if this request is still running in
            # the last quarter of the grace.
            last_quarter = assignment.grace_end - self._grace() / 4
            self._reserve_timer = self._membership.loop.call_later(last_quarter - now(), assignment.use_reserve)

        if self._request.live_socket is not None:
            self._request.live_socket.hurry()

        if reply.is_subscription and not reply.complete:
            due = min(self._request.live_until + self._silence(), self._cancel_at())
            if assignment.ended or now() >= due:
                self._end_subscription()
            else:
                self._timer = self._membership.loop.call_later(due - now(), self._check_hand_over)
        elif assignment.ended:
            # The lease is over, so no flush follows that the application could disturb. If its response is complete, it
            # may keep running.
            if not reply.complete:
                self._break_off("the lease ended while the request ran")
        elif now() >= self._cancel_at():
            self._break_off("the request outlasted the grace of a hand-over")
        elif now() >= self._upload_deadline():
            self._break_off("the upload stalled during a hand-over")
        else:
            due = min(self._cancel_at(), self._upload_deadline())
            self._timer = self._membership.loop.call_later(due - now(), self._check_hand_over)

    def _grace(self) -> float:
        """The seconds that this hand-over gives to requests."""
        assignment = self._assignment
        return self._membership.grace if assignment.ended else assignment.grace_end - assignment.ending_since

    def _cancel_at(self) -> float:
        """When the request is cancelled: at the end of the grace, or sooner if the reserve is too short for a flush."""
        assignment = self._assignment
        whole = self._grace() + (0 if assignment.ended else assignment.reserve)
        spare = min(self._membership.time_to_flush, whole / 4)
        return assignment.ending_since + whole - spare

    def _silence(self) -> float:
        return min(SILENCE_S, self._grace() / 4)

    def _upload_deadline(self) -> float:
        """When an upload that has paused is broken off. This is infinite unless the application waits for the body."""
        # Once the answer has begun, frameworks call `receive` only to detect a disconnect.
        if not self._receiving or not self._uploading or self._reply.begun:
            return math.inf
        return max(self._assignment.ending_since, *self._receiving.values()) + self._max_upload_pause

    def _break_off(self, why: str) -> None:
        """Breaks the request off. If the application listens for a disconnect, it gets that before the cancellation."""
        log.warning("%s on %s is broken off: %s", self._reply, self._assignment, why)
        self.ended = True
        self._why = why
        self.changes.notify()

        listens = bool(self._receiving) and not self._uploading and not self._reply.is_websocket
        self._disconnect()
        if listens:
            self.start(self._cancel_after_disconnect())
        else:
            # Cancel the application before its next step, in which an endpoint might begin.
            self._task.cancel()
            self.start(self._release_when_unwound())

    async def _cancel_after_disconnect(self) -> None:
        for _ in range(DISCONNECT_TURNS):
            await asyncio.sleep(0)
        self._task.cancel()
        await self._release_when_unwound()

    def _end_subscription(self) -> None:
        self.ended = True
        self.changes.notify()
        if self._assignment.ended:
            self._disconnect()
        self.start(self._wind_down_subscription(listens=bool(self._receiving)))

    async def _wind_down_subscription(self, *, listens: bool) -> None:
        """Gives the application time to clean up, as it would when its client goes, and then cancels it."""
        if self._reply.is_websocket:
            # The application may still read the messages that have arrived.
            await self._wait(self._silence())
            self._disconnect()
            await self._wait(math.inf)
        else:
            self._disconnect()
            await self._wait(self._silence() if listens else 0)
        await self._cancel_after_disconnect()

    async def _wait(self, seconds: float) -> None:
        await asyncio.wait([self._task], timeout=min(seconds, self._cancel_at() - now()))

    def _disconnect(self) -> None:
        if not self._disconnected:
            self._disconnected = True
            for interruption in self._receiving:
                interruption.reschedule(0)

    async def _release_when_unwound(self) -> None:
        await asyncio.wait([self._task], timeout=min(UNWIND_S, self._grace() / 8))
        self._release()

    def _release(self) -> None:
        if not self._released:
            self._released = True
            self._assignment.watchers.remove(self._check_hand_over)
            for timer in (self._timer, self._reserve_timer):
                if timer is not None:
                    timer.cancel()
            self._admitted.end()
            self.changes.notify()

    async def _end_answer(self) -> None:
        """Finishes the response of a request that the middleware has ended."""
        reply = self._reply
        if reply.complete:
            return
        with suppress(OSError):  # The client has gone already.
            if not reply.begun:
                body = problem_body(504, "OUTCOME_UNKNOWN", self._why, {"may_have_run": True})
                await reply.answer(504, PROBLEM_HEADERS | {"leasehold-outcome": "unknown"}, body)
            elif not reply.is_subscription:
                raise self.error()  # In ASGI, only an exception aborts the connection.
            elif reply.is_websocket:
                await reply.send({"type": "websocket.close", "code": SERVICE_RESTART, "reason": "the shard is moving"})
            else:
                await reply.send({"type": "http.response.body", "body": b""})
