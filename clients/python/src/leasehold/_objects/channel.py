"""Matches the requests on the holder's connection for objects with their answers.

There can be many thousands of requests at a time. So they are queued and sent together in one write, and a single timer
watches all their deadlines.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from .._core.channel import Message, failure
from .._core.clock import now
from .._core.interface import HeldShard
from .errors import RESPONSES

log = logging.getLogger("leasehold")

# A request waits this much longer than its timeout, so that the holder can report its own error first.
ANSWER_MARGIN_S = 2.0
WATCH_S = 0.1
# Once this many requests are queued, they are sent without waiting for the next iteration of the event loop. The
# database can then work on them meanwhile.
FLUSH_AT = 16
# Requests for the database are counted apart from calls and long polls, so that those cannot crowd them out.
MAX_OPEN_REQUESTS = 16_384
MAX_OPEN_CALLS = 32_768
MAX_OPEN_BYTES = 256 * 1024 * 1024
# Requests of these types may have had an effect once they are sent.
WRITES = ("commit", "operate", "call", "attempt_call", "serve")

_encode = json.JSONEncoder(ensure_ascii=False, check_circular=False, separators=(",", ":")).encode


@dataclass(slots=True, eq=False)
class Pending:
    """A request that has no answer yet."""

    message: Message
    # This becomes `None` when the request is finished.
    on_answer: Callable[[Message], None] | None
    # The shard for which the request uses the database. It is `None` for a request to an object's owner.
    assignment: HeldShard | None
    size: int
    deadline: float
    resent: bool = False


class StoreChannel:
    """The open requests about objects. The channel outlives connections.

    While there is no connection, a request waits for the next one.
    """

    def __init__(
        self, timeout: float, defer_after_stall: Callable[[Callable[[], None]], bool], has_ended: Callable[[], bool]
    ) -> None:
        """`timeout` is `store_timeout` in seconds. Once `has_ended` returns true, no further connection comes."""
        self.timeout = timeout
        self._defer_after_stall = defer_after_stall
        self._has_ended = has_ended
        self.write: Callable[[bytes], None] | None = None
        self._lines = itertools.count(1)
        self._unsent: deque[Pending] = deque()
        self._sent: dict[int, Pending] = {}
        self._notices: list[Message] = []
        self._unnumbered: list[Message] = []
        self._bytes = 0
        self._open_requests = 0
        self._open_calls = 0
        self._flush_due = False
        self._timer: asyncio.TimerHandle | None = None

    def ask(
        self,
        message: Message,
        on_answer: Callable[[Message], None],
        assignment: HeldShard | None = None,
        *,
        size: int = 0,
        timeout: float | None = None,
    ) -> Pending:
        """Queues a request. `on_answer` is called once, and never before this returns.

        Every failure is an answer of the type `error`.
        """
        pending = Pending(message, on_answer, assignment, size, now() + (timeout or self.timeout))
        self._count(pending, 1)

        if self._open_requests > MAX_OPEN_REQUESTS and assignment is not None:
            self._refuse_soon(pending, "too many loads and commits wait for the database")
        elif self._open_calls > MAX_OPEN_CALLS and assignment is None and message["type"] != "emit":
            self._refuse_soon(pending, f"{MAX_OPEN_CALLS} calls and reads are under way in this process")
        elif self._bytes > MAX_OPEN_BYTES and size:
            self._refuse_soon(pending, "too many bytes wait for the holder and the database")
        else:
            if len(self._unsent) >= FLUSH_AT:
                self.flush()
            self._unsent.append(pending)
            self._flush_soon()
            if self._timer is None:
                self._timer = asyncio.get_running_loop().call_later(WATCH_S, self._watch)
        return pending

    def _refuse_soon(self, pending: Pending, why: str) -> None:
        assert pending.on_answer is not None
        asyncio.get_running_loop().call_soon(pending.on_answer, failure("OVERLOADED", why))
        self._finish(pending, None)

    def _count(self, pending: Pending, sign: int) -> None:
        self._bytes += sign * pending.size
        if pending.assignment is None:
            self._open_calls += sign
        else:
            self._open_requests += sign

    def abandon(self, pending: Pending) -> None:
        """Drops a request that nobody waits for any more. If it has not been sent, it never will be."""
        if pending.on_answer is not None:
            self._finish(pending, None)
            line = pending.message.get("line", 0)
            if self._sent.pop(line, None) and pending.message["type"] in ("read", "follow"):
                self.tell({"type": "abandon", "request": line})

    def tell(self, message: Message) -> None:
        """Sends a line that has no answer. It concerns only this connection, so without one it is dropped."""
        if self.write is not None:
            self._notices.append(message)
            self._flush_soon()

    def tell_unnumbered(self, message: Message) -> None:
        """Like `tell`, but the line gets no line number, which keeps the holder from answering it.

        It is sent before any line that is queued later.
        """
        if self.write is not None:
            self._unnumbered.append(message)
            self._flush_soon()

    def answer(self, message: Message) -> None:
        if pending := self._sent.pop(message["to"], None):
            self._finish(pending, message)
        elif message["type"] == "error":
            # A call or a read that was abandoned may still fail in one of the usual ways, which needs no warning.
            is_usual = message["code"] in RESPONSES and message["code"] != "INVALID_FIELD"
            level = logging.DEBUG if is_usual else logging.WARNING
            log.log(level, "the holder refused a line that nobody waits for: %s", message["message"])

    def connect(self, write: Callable[[bytes], None]) -> None:
        self.write = write

        # The holder counts a call's time from its arrival, and would otherwise begin it after its caller has given up.
        for pending in self._unsent:
            call = pending.message
            if call["type"] != "call":
                continue
            left_ms = max(int((pending.deadline - now()) * 1000), 1)
            if tried := call.get("tried"):
                tried["age_us"] = max(tried["age_us"], (call["timeout_ms"] - left_ms) * 1000)
            else:
                call["timeout_ms"] = left_ms
        self._flush_soon()

    def disconnect(self) -> None:
        """A sent request that may have had an effect gets `OUTCOME_UNKNOWN`. The others are sent once more."""
        sent = self._sent
        self._sent = {}
        self._notices = []
        self.write = None
        self._unnumbered.clear()

        # The calls and items of a task name its attempt by a number that means nothing on the next connection.
        for pending in (*sent.values(), *self._unsent):
            if pending.message["type"] in ("attempt_call", "emit"):
                self._finish(pending, failure("ATTEMPT_ENDED", "the connection to the holder broke"))

        for pending in reversed(sent.values()):
            cannot_be_sent = pending.assignment is None and self._has_ended()
            if pending.message["type"] in WRITES or pending.resent or cannot_be_sent:
                self._give_up(pending, "the connection to the holder broke")
            else:
                pending.resent = True
                self._unsent.appendleft(pending)

    def _flush_soon(self) -> None:
        if not self._flush_due:
            self._flush_due = True
            asyncio.get_running_loop().call_soon(self.flush)

    def _waits_after_stall(self, again: Callable[[], None]) -> bool:
        """Whether sending must wait for the holder's decision after a stall. If so, `again` is called afterwards."""
        return bool(self._unsent) and self._defer_after_stall(again)

    def flush(self) -> None:
        """Sends the queued lines now."""
        if self._waits_after_stall(self.flush):
            return
        self._flush_due = False
        if self.write is None:
            return

        lines = list(map(_encode, self._unnumbered))
        self._unnumbered.clear()
        while self._unsent:
            pending = self._unsent.popleft()
            if not self._refuse_if_late(pending):
                line = pending.message["line"] = next(self._lines)
                self._sent[line] = pending
                lines.append(_encode(pending.message))

        for notice in self._notices:
            lines.append(_encode(notice | {"line": next(self._lines)}))
        self._notices.clear()
        if lines:
            self.write("\n".join([*lines, ""]).encode())

    def _refuse_if_late(self, unsent: Pending) -> bool:
        """Fails an unsent request whose lease or time has run out. Returns whether the request is finished."""
        if unsent.assignment is not None and not unsent.assignment.alive():
            self._finish(unsent, failure("TURN_CANCELLED", "the lease has ended"))
        elif self.write is None and self._has_ended():
            self._finish(unsent, failure(_unavailable(unsent), "this process has left the cluster"))
        elif now() >= unsent.deadline:
            limit = "its timeout" if unsent.assignment is None else "store_timeout"
            self._finish(unsent, failure(_unavailable(unsent), f"no connection to the holder within {limit}"))
        return unsent.on_answer is None

    def _watch(self) -> None:
        """Fails the requests that are past their deadlines, and sets the timer again while any are open."""
        if self._waits_after_stall(self._watch):
            return
        for _ in range(len(self._unsent)):
            pending = self._unsent.popleft()
            if not self._refuse_if_late(pending):
                self._unsent.append(pending)

        overdue = now() - ANSWER_MARGIN_S
        for line in [line for line, sent in self._sent.items() if sent.deadline <= overdue]:
            if sent := self._sent.pop(line, None):
                limit = "its timeout" if sent.assignment is None else "store_timeout"
                self._give_up(sent, f"the holder did not answer within {limit}")

        is_busy = self._unsent or self._sent
        self._timer = asyncio.get_running_loop().call_later(WATCH_S, self._watch) if is_busy else None

    def _give_up(self, sent: Pending, why: str) -> None:
        code = "OUTCOME_UNKNOWN" if sent.message["type"] in WRITES else _unavailable(sent)
        self._finish(sent, failure(code, why))

    def _finish(self, pending: Pending, answer: Message | None) -> None:
        on_answer = pending.on_answer
        pending.on_answer = None
        if on_answer is not None:
            self._count(pending, -1)
            if answer is not None:
                on_answer(answer)


def _unavailable(pending: Pending) -> str:
    return "UNREACHABLE" if pending.assignment is None else "STORE_UNAVAILABLE"
