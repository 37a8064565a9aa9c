"""What the hosts of `make demo NAME=outage` say themselves: who served which shard, and when."""

import itertools
import math
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from testbed.journal import Event, Journal


@dataclass
class Span:
    """One process serves one shard, from its load until `ended`."""

    loaded: Event
    ended: float = math.inf
    # The last tick at which the process admitted calls. It is known once the span has ended.
    admitted: float | None = None


class Ownership:
    """Follows the journal that all hosts append to."""

    def __init__(self, path: Path) -> None:
        path.touch()
        self.journal, self.applied = Journal(path), 0
        self.spans: dict[int, list[Span]] = defaultdict(list)  # by shard
        self.open: dict[int, dict[int, Span]] = defaultdict(dict)  # by process id, then by shard
        self.ticks: dict[int, float] = defaultdict(float)  # by process id

    def read(self) -> None:
        events = self.journal.read()
        for it in events[self.applied :]:
            if it.event == "admits":
                self.ticks[it.pid] = it.at
            elif it.event == "loaded":
                self.open[it.pid][it.shard] = span = Span(it)
                self.spans[it.shard].append(span)
            elif it.event in ("revoked", "lost"):
                self.close(it.pid, [it.shard], it.at)
            elif it.event == "crashing":
                self.close(it.pid, list(self.open[it.pid]), it.at)
        self.applied = len(events)

    def close(self, pid: int, shards: list[int], at: float) -> None:
        for shard in shards:
            if span := self.open[pid].pop(shard, None):
                span.ended, span.admitted = at, self.ticks[pid]

    def note_kill(self, pid: int, at: float) -> None:
        self.read()
        self.close(pid, list(self.open[pid]), at)

    def served(self, *hosts: str) -> set[int]:
        """The shards that these hosts serve now, or that any does."""
        self.read()
        loads = (span.loaded for spans in self.open.values() for span in spans.values())
        return {it.shard for it in loads if not hosts or it.host in hosts}

    def first_loads(self, shards: set[int], since: float) -> list[float]:
        """When each of these shards was next loaded, for those that were."""
        self.read()
        later = ([span.loaded.at for span in self.spans[shard] if span.loaded.at > since] for shard in shards)
        return [times[0] for times in later if times]

    def longest_gap(self, shards: set[int], since: float, until: float) -> float:
        """The longest time in which nobody served one of these shards."""
        self.read()
        longest = 0.0
        for shard in shards:
            covered = since
            for span in self.spans[shard]:
                longest = max(longest, min(span.loaded.at, until) - covered)
                covered = max(covered, span.ended)
            longest = max(longest, until - covered)
        return longest

    def admitted_twice(self) -> list[str]:
        self.read()
        found = []
        for spans in self.spans.values():
            for first, second in itertools.combinations(spans, 2):
                ends = (self.ticks[it.loaded.pid] if it.admitted is None else it.admitted for it in (first, second))
                if (both := min(ends) - second.loaded.at) > 0:
                    found.append(f"for {both:.1f} s: {first.loaded} and {second.loaded}")
        return found

    def told_twice(self) -> list[str]:
        firsts: dict[tuple[int, int], Event] = {}
        pairs = ((firsts.setdefault((it.shard, it.epoch), it), it) for it in self.journal.all("assigned"))
        return [f"{first} and {later}" for first, later in pairs if first.pid != later.pid]
