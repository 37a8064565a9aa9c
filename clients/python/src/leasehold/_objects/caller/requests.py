"""Sends the calls and reads of an executor or a worker to its holder, which takes them to the objects' owners.

The connection belongs to one event loop, so a request from another thread or loop is passed to that one. A long poll is
a request that the owner holds back until it has something new. Long polls end when the process stops.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Protocol

from ..._core.caller import current, noted
from ..._core.channel import Message, failure
from ..._core.clock import now
from ..._core.stopwatch import current_stopwatch, held_back
from ..channel import ANSWER_MARGIN_S, WRITES, StoreChannel
from ..errors import NotRun, remote_error
from ..pacer import Pacer
from ..scheduler import note_activity, running_job

if TYPE_CHECKING:
    from ..definitions.task import TaskDefinition
    from ..owner.cache import Cache
    from ..owner.local_calls import LocalCalls
    from ..owner.store import Store

DEFAULT_TIMEOUT_S, MAX_TIMEOUT_S = 30.0, 3600.0
# How long the owner may hold a request back until there is something new.
LONG_POLL_S = 20.0
# A call whose first attempt has used up its time still gets this long to reach the holder, which answers it.
MIN_TIME_TO_HOLDER_S = 1.0
LONGEST_SERVE_MS = round(MAX_TIMEOUT_S + LONG_POLL_S) * 1000

# A function that sends a line in place of `Requests.exchange`. It runs on the process's event loop.
Exchange = Callable[[Message], Coroutine[Any, Any, Message]]

# The answer to a long poll of a process that is stopping.
ENDED: Message = {"type": "ended"}

# Whether this is the callback of an alarm, for which a hand-over waits.
in_alarm: ContextVar[bool] = ContextVar("leasehold.alarm", default=False)


class Place(Protocol):
    """An executor or a worker. `interface.Membership` says what each property and method means."""

    @property
    def loop(self) -> asyncio.AbstractEventLoop: ...
    @property
    def ended(self) -> bool: ...
    def why_unusable(self) -> str | None: ...
    def is_loop_thread(self) -> bool: ...


class Binding(Protocol):
    """The executor or the worker that a kind was given to."""

    @property
    def requests(self) -> Requests: ...
    @property
    def store(self) -> Store: ...

    def add_task(self, task: TaskDefinition[*tuple[Any, ...]]) -> None:
        """Is told of a task that the kind is about to get. Raises `InvalidOption` to refuse it."""


def timeout_ms(timeout: object) -> int:
    if isinstance(timeout, bool) or not isinstance(timeout, int | float) or not 0.001 <= timeout <= MAX_TIMEOUT_S:
        raise NotRun("INVALID_FIELD", f"timeout must be a number of seconds from 0.001 to 3600, not {timeout!r:.64}")
    return round(timeout * 1000)


def note_call(line: Message) -> None:
    """Records that the current caller makes a call. A call may have effects, so the caller cannot be refused later."""
    caller = current.get()
    if caller is not None:
        caller.entered = True
        if caller.barred_until and now() < caller.barred_until:
            raise NotRun("UNREACHABLE", "this request was refused already, and may be repeated")

    # A hand-over waits for a caller that is inside a shard, and for an alarm. If such a caller's call waited for that
    # hand-over, the two would wait for each other. So the call is marked with `holds`, and even a leaving shard admits
    # it.
    is_in_shard = caller is not None and bool(caller.held)
    if is_in_shard or in_alarm.get():
        line["holds"] = True

    # Alarms and tasks have rules of their own, so their calls are neither blamed for a stall nor held.
    if running_job() is not None:
        line["background"] = True


class Requests:
    """The calls and reads of one process. A line without `timeout_ms` has no deadline."""

    def __init__(
        self,
        place: Place,
        channel: StoreChannel,
        pacer: Pacer,
        cache: Cache | None = None,
        local_calls: LocalCalls | None = None,
    ) -> None:
        """A worker has neither `cache` nor `local_calls`."""
        self._local_calls = local_calls
        self.place = place
        self._channel = channel
        self.pacer = pacer
        self.cache = cache
        # The feeds that the followers of a log, or the watchers of a state, share.
        self.feeds: dict[tuple[object, ...], Any] = {}
        self._polls: set[asyncio.Future[Message]] = set()
        self._is_stopping = False

    def end_polls(self) -> None:
        """Ends every follower and watcher, now and later, so that their streams let the server stop."""
        self._is_stopping = True
        for poll in self._polls:
            if not poll.done():
                poll.set_result(ENDED)

    def is_closed(self) -> bool:
        """Whether no request can be sent any more. A process that has left can still call until its connection ends."""
        return self.place.ended and self._channel.write is None

    async def ask(self, line: Message, exchange: Exchange | None = None) -> Message:
        """Sends `line` from any event loop, and returns the answer. An `error` is raised as an `ObjectError`."""
        self._check_open()
        note_activity()
        asking = (exchange or self.exchange)(line)
        if self.place.is_loop_thread():
            return checked(await asking)

        with held_back():
            return checked(await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(asking, self.place.loop)))

    def ask_blocking(self, line: Message, exchange: Exchange | None = None) -> Message:
        """Like `ask`, for a thread."""
        self._check_open()
        note_activity()
        if self.place.is_loop_thread():
            raise RuntimeError("a blocking call would block the event loop; await the call instead")

        patience = line["timeout_ms"] / 1000 + 2 * ANSWER_MARGIN_S if "timeout_ms" in line else None
        with held_back():
            answer = asyncio.run_coroutine_threadsafe((exchange or self.exchange)(line), self.place.loop)
            try:
                return checked(answer.result(patience))
            except (TimeoutError, CancelledError):
                answer.cancel()
                code = "OUTCOME_UNKNOWN" if line["type"] in WRITES else "UNREACHABLE"
                raise noted(remote_error(failure(code, "the event loop is blocked or has stopped"))) from None

    def check_loop(self) -> None:
        self._check_open()
        if not self.place.is_loop_thread():
            raise RuntimeError("follow and watch on the event loop on which the process joined or connected")

    def _check_open(self) -> None:
        why = self.place.why_unusable()
        if why or self.is_closed() or self.place.loop.is_closed():
            raise noted(NotRun("UNREACHABLE", why or "this process has left the cluster"))

    async def call(self, line: Message) -> Message:
        """Like `exchange`, for a call. If its object is here, the first attempt needs no holder."""
        first = None if self._local_calls is None else self._local_calls.begin(line)
        if first is None:
            return await self.exchange(line)

        ended = await first
        if ended["type"] != "tried":
            return ended

        answer = await self.exchange(line | {"tried": ended["tried"]})
        # If the first attempt may have been stored, no later refusal proves that the call has not run.
        if ended["tried"]["id"] is not None and answer["type"] == "error" and answer["code"] != "RESULT_ERASED":
            return failure("OUTCOME_UNKNOWN", answer["message"])
        return answer

    async def exchange(self, line: Message) -> Message:
        """Sends `line`, and returns the answer even if that is an `error`. Cancelling does not stop a sent call."""
        answered: asyncio.Future[Message] = self.place.loop.create_future()
        waits = line.get("wait") or "seen" in line
        # A stop ends long polls. It also ends the first read of an output, which may wait long for its owner.
        if waits or "output" in line:
            if self._is_stopping or self.is_closed():
                return ENDED
            self._polls.add(answered)
        elif line["type"] in ("call", "read", "page", "keys") and (stopwatch := current_stopwatch()):
            # The holder adds a method's time to that of this attempt, and notes an outage.
            line["attempt"] = stopwatch.attempt

        def on_answer(answer: Message) -> None:
            if not answered.done():
                answered.set_result(answer)

        timeout = line.get("timeout_ms", math.inf) / 1000 + (LONG_POLL_S if waits else 0)
        if "tried" in line:
            timeout = max(timeout - line["tried"]["age_us"] / 1e6, MIN_TIME_TO_HOLDER_S)
        size = len(line.get("args") or line.get("body") or "")
        pending = self._channel.ask(line, on_answer, size=size, timeout=timeout)

        try:
            if waits:
                return await answered
            with held_back():
                return await answered
        finally:
            self._polls.discard(answered)
            self._channel.abandon(pending)

    def emit(self, attempt: int, item: str) -> None:
        self._channel.tell_unnumbered({"type": "emit", "attempt": attempt, "items": [item]})

    async def serve(self, proof: str, body: str) -> tuple[int, str]:
        """Passes another process's call or read to the holder. Returns the status and the body of the response."""
        if self._channel.write is None:
            return 503, ""
        answer = await self.exchange({"type": "serve", "proof": proof, "body": body, "timeout_ms": LONGEST_SERVE_MS})
        if answer["type"] != "error":
            return answer["status"], answer["body"]
        return (504 if answer["code"] == "OUTCOME_UNKNOWN" else 503), ""


def checked(answer: Message) -> Message:
    if answer["type"] == "error":
        raise noted(remote_error(answer))
    return answer
