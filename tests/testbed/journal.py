"""The log that all applications of a test append to, and the rules that it must show."""

import json
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

BEGINS = ("assigned", "promoted")
ENDS = ("flushed", "lost", "refusing")


@dataclass
class Event:
    """One line. `at` is in seconds of CLOCK_MONOTONIC, which all processes share."""

    event: str
    at: float
    host: str
    pid: int
    shard: int | None = None
    epoch: int | None = None
    # What the lease promised, from `at` on.
    valid_for: float = 0.0
    why: str = ""
    id: int | None = None
    value: Any = None

    @property
    def until(self) -> float:
        return self.at + self.valid_for if self.valid_for else 0.0

    def __repr__(self) -> str:
        return f"<{self.at:.3f} {self.host} {self.event} shard {self.shard} epoch {self.epoch} {self.why}>"


@dataclass
class Journal:
    path: Path
    events: list[Event] = field(default_factory=list)
    offset: int = 0

    def read(self) -> list[Event]:
        with self.path.open("rb") as file:
            file.seek(self.offset)
            whole, newline, _ = file.read().rpartition(b"\n")
        self.offset += len(whole) + len(newline)
        self.events += [Event(**json.loads(line)) for line in whole.splitlines()]
        return self.events

    def all(self, *names: str, since: float = 0.0, **fields: object) -> list[Event]:
        named = (it for it in self.read() if it.event in names and it.at >= since)
        return [it for it in named if all(getattr(it, name) == value for name, value in fields.items())]

    def callbacks(self, **fields: Any) -> list[Event]:
        return self.all(*BEGINS, *ENDS, "prepare", "loaded", "revoked", **fields)

    def violations(self, killed: dict[int, float]) -> list[str]:
        """Where two owners overlap, or an assignment breaks its order. `killed` has the time by process id."""
        shards: dict[int, dict[int, list[Event]]] = defaultdict(lambda: defaultdict(list))
        for it in self.all(*BEGINS, *ENDS, "loaded", "revoked", "served", "wrote", "not_flushed"):
            shards[it.shard][it.epoch].append(it)
        found = []
        for epochs in shards.values():
            assignments = [events for _, events in sorted(epochs.items())]
            for index, events in enumerate(assignments):
                found += disorder(events)
                later = [other[0] for other in assignments[index + 1 :]]
                if later:
                    found += overlap(events, min(later, key=lambda it: it.at), killed)
        return found


def disorder(events: list[Event]) -> list[str]:
    """An epoch is loaded once and ends once. Calls are admitted only between the load and the hand-over or loss."""
    found = []
    if events[0].event not in BEGINS or sum(it.event in BEGINS for it in events) != 1:
        found.append(f"not loaded exactly once under its epoch: {events[0]}")
    # A flush that has written can still fail, if the lease ends before the callback returns.
    has_failed = any(it.event == "not_flushed" for it in events)
    if len(ends := [it for it in events if it.event in ENDS and not (has_failed and it.event == "flushed")]) > 1:
        found.append(f"ended more than once: {ends}")
    admits = False
    for index, it in enumerate(events):
        if it.event == "served" and not admits:
            return [*found, f"admitted while not loaded: {it}"]
        if it.event == "loaded":
            admits = not any(earlier.event == "lost" for earlier in events[:index])
        elif it.event in ("revoked", "lost"):
            admits = False
    return found


def overlap(events: list[Event], successor: Event, killed: dict[int, float]) -> list[str]:
    """The successor begins after the last use, and after the end of the assignment, its process or its promise."""
    # The time of these is read before the package is asked, so a pause in between cannot accuse it.
    late = [it for it in events if it.event in ("served", "wrote", "flushed") and it.at > successor.at]
    found = [f"{late[0]} came after {successor}"] if late else []
    promised = max(it.until for it in events)
    end = min(promised, killed.get(events[0].pid, promised), *(it.at for it in events if it.event in ENDS))
    if successor.at < end:
        found.append(f"{successor} came {end - successor.at:.3f} s before the end of {events[0]}")
    return found
