"""One testkit's cluster in the shared child process: its rows, its clock, and what its responses have said."""

import functools
import itertools
import logging
import re
import threading
import weakref
from collections import deque

from .._core.channel import Message
from .._core.clock import now
from .._core.errors import LeaseholdError
from .._core.release import installed_release
from .._objects.values.json import from_json
from .process import SharedProcess, shared_process

log = logging.getLogger("leasehold")

_numbers = itertools.count(1)


class Cluster:
    """It is opened by its first request, and closed once it is garbage. Any thread may make a request."""

    def __init__(self, shard_count: int, grace_ms: float, *, exact_time: bool, ddl: str) -> None:
        self._options = {"shard_count": shard_count, "grace_ms": round(grace_ms), "exact_time": exact_time}
        self._ddl = ddl
        self._number = next(_numbers)
        self._lock = threading.RLock()
        self._process: SharedProcess | None = None
        self._opened_at = 0.0
        self._uptime_ms = 0
        self._next_uptime_ms = 0
        self._now_ms = 0
        # The holder's lines that the application has yet to read.
        self.unread: deque[Message] = deque()
        # The epoch of each assignment that the holder has not finished, by its shard.
        self.held: dict[int, int] = {}
        # Whether the holder has finished an assignment since this was last reset.
        self.has_released = False
        # The first failure of a message, a timer or a task that has not been raised yet.
        self.failure: str | None = None

    @property
    def is_open(self) -> bool:
        return self._process is not None

    def now_ms(self) -> int:
        """The time of alarms, timers and tasks."""
        if not self.is_open:
            self.request()
        return self._now_ms

    def time_to_next_request(self) -> float:
        """The seconds after which the holder's own timers need a request."""
        return self._opened_at + self._next_uptime_ms / 1000 - now()

    def request(self, command: Message | None = None, *, lines: str = "", passes_time: bool = True) -> Message:
        """Returns the response. Without `passes_time`, none of the holder's timers runs before the command."""
        with self._lock:
            process = self._process or self._open()
            if passes_time:
                self._uptime_ms = max(self._uptime_ms, round((now() - self._opened_at) * 1000))
            return self._exchange(process, {"uptime_ms": self._uptime_ms, "lines": lines, "command": command})

    def raise_failure(self) -> None:
        """Raises the failure of a message, a timer or a task, once, so that the test does not miss it."""
        if self.is_open and self.failure is None:
            self.request({"type": "failure"}, passes_time=False)

        failure = self.failure
        self.failure = None
        if failure is not None:
            raise LeaseholdError("FAILED", failure)

    def _open(self) -> SharedProcess:
        process = shared_process()
        self._exchange(process, {"open": self._options | {"release": _release_numbers()}})
        weakref.finalize(self, process.closed.append, self._number)
        self._opened_at = now()
        self._process = process
        if self._ddl:
            self.request({"type": "sql", "sql": self._ddl}, passes_time=False)
        return process

    def _exchange(self, process: SharedProcess, request: Message) -> Message:
        response = process.exchange(request | {"cluster": self._number})
        for text in response.get("logs", ()):
            log.warning("%s", text)
        if "error" in response:
            raise LeaseholdError("FAILED", f"the testkit's holder has refused a request: {response['error']}")

        self._now_ms = response["now_ms"]
        self._next_uptime_ms = response["next_uptime_ms"]
        self.failure = self.failure or response.get("failure")
        self.unread.extend(from_json(line) for line in response["lines"].split("\n") if line)
        for shard in response.get("released", ()):
            del self.held[shard]
            self.has_released = True
        return response


@functools.cache
def _release_numbers() -> str | None:
    """The three numbers of this package's release, if that is known. Python and Rust spell the rest differently."""
    found = re.match(r"\d+\.\d+\.\d+", installed_release() or "")
    return found[0] if found else None
