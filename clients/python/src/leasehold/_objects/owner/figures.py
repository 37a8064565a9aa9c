"""Tells the holder how blocks and the steps of live objects end, and what each live object has in memory.

The holder sees methods and tasks itself, but not these. It keeps them for the operator's page. They are reported once a
second, so a block or a message that succeeds only increments a counter.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ..._core.channel import Message
from ..channel import StoreChannel
from .evidence import error_fields, summary_of, well_formed

if TYPE_CHECKING:
    from ..definitions.definition import Definition

REPORT_S = 1.0
# The most errors of one step in one report.
MAX_ERRORS = 5
MAX_OBJECTS_IN_LINE = 1000
MAX_KEY_CHARS = 1024

# A kind, and one of its steps or keys.
Name = tuple[str, str]


@dataclass(slots=True)
class Tally:
    """How the blocks of a kind, or one step of its live objects, have ended since the last report."""

    succeeded: int = 0
    rejected: int = 0
    failed: int = 0
    errors: list[Message] = field(default_factory=list)

    def fail(self, key: str, error: BaseException) -> None:
        self.failed += 1
        if len(self.errors) < MAX_ERRORS:
            # A block may have failed before its key was checked.
            self.errors.append({"key": well_formed(str(key)[:MAX_KEY_CHARS]), **error_fields(error)})

    def take(self) -> Message | None:
        """Returns what was counted, if anything, and begins anew."""
        if not (self.succeeded or self.rejected or self.failed):
            return None

        taken = {"succeeded": self.succeeded, "rejected": self.rejected, "failed": self.failed, "errors": self.errors}
        self.succeeded = self.rejected = self.failed = 0
        self.errors = []
        return taken


class Figures:
    def __init__(self, channel: StoreChannel, kinds: Mapping[str, Definition]) -> None:
        self._channel = channel
        self._kinds = kinds
        # The kinds with live objects that this connection was told of.
        self._live_kinds: list[str] = []
        # By kind and step. The step of blocks is "open".
        self.tallies: defaultdict[Name, Tally] = defaultdict(Tally)
        # The numbers of instances and connections, by kind and key.
        self._counts: dict[Name, tuple[int, int]] = {}
        # The objects that have changed since the last report, each with its latest end in that time. It stays empty
        # while nothing is reported, so that it cannot grow.
        self._changed: dict[Name, Message | None] = {}
        self._timer: asyncio.TimerHandle | None = None

    def count_live(self, kind: str, key: str, *, instances: int = 0, connections: int = 0) -> None:
        """Adds to the numbers of an object's instances and connections."""
        name = (kind, key)
        had_instances, had_connections = self._counts.pop(name, (0, 0))
        counts = (had_instances + instances, had_connections + connections)
        if any(counts):
            self._counts[name] = counts
        if self._timer is not None:
            self._changed.setdefault(name, None)

    def note_end(self, kind: str, key: str, cause: str, failure: tuple[str, BaseException] | None = None) -> None:
        """Notes why an instance has ended. `failure` has the step that has failed, and its error."""
        if self._timer is None:
            return

        end = {"cause": cause}
        if failure is not None:
            step, error = failure
            end |= {"step": step, "error": summary_of(error)}
        self._changed[kind, key] = end

    def start(self) -> None:
        """Reports until `stop`. The holder of a new connection knows no instances, so the first report has all."""
        self._changed = dict.fromkeys(self._counts)
        self._live_kinds = []
        self._channel.tell({"type": "figures"})
        self._report()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None

    def _report(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(REPORT_S, self._report)

        live_kinds = [kind.name for kind in list(self._kinds.values()) if kind.live is not None]
        if live_kinds != self._live_kinds:
            self._live_kinds = live_kinds
            self._channel.tell({"type": "figures", "live_kinds": live_kinds})

        for (kind, step), tally in list(self.tallies.items()):
            if taken := tally.take():
                self._channel.tell({"type": "figures", "ends": [{"kind": kind, "step": step, **taken}]})

        live = [self._described(name, end) for name, end in self._changed.items()]
        self._changed = {}
        for first in range(0, len(live), MAX_OBJECTS_IN_LINE):
            self._channel.tell({"type": "figures", "live": live[first : first + MAX_OBJECTS_IN_LINE]})

    def _described(self, name: Name, end: Message | None) -> Message:
        kind, key = name
        instances, connections = self._counts.get(name, (0, 0))
        return {"kind": kind, "key": key, "instances": instances, "connections": connections, "ended": end}
