"""The rows, entries and stored results of the testkit's database, and its clock."""

import itertools
from dataclasses import dataclass, field
from time import time_ns
from typing import Any

from .._core.channel import Message
from .._core.errors import LeaseholdError
from .._objects.owner.draft import Collection
from .._objects.values.json import size_of

KEEP_RESULTS_MS = 24 * 3600 * 1000
MIN_BACKOFF_MS = 1000
MAX_BACKOFF_MS = 300_000
MAX_PAGE_BYTES = 4 * 1024 * 1024
FOLLOW_PAGE = 256

# A kind and a key.
Name = tuple[str, str]


def name_in(line: Message) -> Name:
    return line["kind"], line["key"]


def next_pause(last_pause: int) -> int:
    """The milliseconds that an alarm, a message or a task waits after a failure."""
    return min(max(2 * last_pause, MIN_BACKOFF_MS), MAX_BACKOFF_MS)


@dataclass
class Life:
    """The entries of an object, from its first entry until its row is deleted.

    Each life has a new id, by which a cursor notices a deletion. The id is 0 for an object that has no life yet.
    """

    id: int = 0
    entries: dict[Collection, dict[Any, str]] = field(default_factory=dict)
    # The last number of each log.
    logs: dict[str, int] = field(default_factory=dict)


class Tables:
    """The stored data, which outlives memberships. The clock moves only when the test moves it."""

    def __init__(self) -> None:
        self.unix_ms = time_ns() // 1_000_000
        # Each row has the fields of the line `object`. A commit replaces it, and never changes it in place.
        self.rows: dict[Name, Message] = {}
        self._lives: dict[Name, Life] = {}
        # The arguments of the call that stored each result, as JSON text.
        self.arguments: dict[tuple[Name, str, str], str] = {}
        # The method and the path of the request that stored each block's result, if it had any.
        self.request_lines: dict[tuple[Name, str], str | None] = {}
        # The documents that were deleted, and not created again.
        self.deleted_documents: set[Name] = set()
        self.exact_time = False
        # The first failure that no step of the test has raised yet.
        self.failure: LeaseholdError | None = None
        self._life_ids = itertools.count(1)
        self._results: dict[tuple[Name, str | None, str], tuple[str, int]] = {}

    def note_failure(self, why: str) -> None:
        self.failure = self.failure or LeaseholdError("FAILED", why)

    def raise_failure(self) -> None:
        """Raises the noted failure of a message, a timer or a task, once, so that the test does not miss it."""
        failure = self.failure
        self.failure = None
        if failure is not None:
            raise failure

    def keys(self, request: Message) -> list[str]:
        after = request.get("after") or ""
        return sorted(key for kind, key in self.rows if kind == request["kind"] and key > after)[: request["limit"]]

    def row(self, name: Name) -> Message:
        return self.rows.get(name, {"version": 0})

    def life(self, name: Name) -> Life:
        return self._lives.get(name) or Life()

    def result(self, name: Name, method: str | None, idempotency_key: str) -> str | None:
        """The stored result under an idempotency key, unless it has expired. `method` is `None` for `open`."""
        result, kept_until = self._results.get((name, method, idempotency_key), ("", 0))
        return result if self.unix_ms < kept_until else None

    def keep_result(self, name: Name, method: str | None, idempotency_key: str, result: str) -> None:
        self._results[name, method, idempotency_key] = (result, self.unix_ms + KEEP_RESULTS_MS)

    def entries(self, request: Message) -> list[list[Any]]:
        """The entries in the range of a line `entries` or `page`, with the line's own `changes` applied."""
        of = _collection_in(request)
        merged = self.life(name_in(request)).entries.get(of, {}) | dict(request.get("changes", ()))
        if "only" in request:
            text = merged.get(request["only"])
            return [] if text is None else [[request["only"], text]]

        after = request.get("after")
        before = request.get("before")
        in_range = [
            position
            for position, text in merged.items()
            if text is not None and (after is None or after < position) and (before is None or position < before)
        ]
        # Python orders strings as the database orders their bytes in UTF-8.
        in_range.sort(reverse=request.get("reverse", False))
        positions = in_range[: request["limit"]]

        if request.get("keys_only"):
            return [[position, None] for position in positions]
        # A page ends with the entry that reaches MAX_PAGE_BYTES.
        sizes = itertools.accumulate((size_of(merged[position]) for position in positions), initial=0)
        return [[position, merged[position]] for position, size in zip(positions, sizes) if size < MAX_PAGE_BYTES]

    def commit(self, request: Message) -> None:
        name = name_in(request)
        if "idempotency_key" in request:
            self.keep_result(name, None, request["idempotency_key"], request["result"])
            self.request_lines[name, request["idempotency_key"]] = request.get("request_line")

        changes = {field: request[field] for field in ("json", "bytes", "alarm") if field in request}
        if request.get("delete"):
            self.rows.pop(name, None)
            self._lives.pop(name, None)
            if request.get("document"):
                self.deleted_documents.add(name)
        elif changes or "entries" in request:
            self.deleted_documents.discard(name)
            replaced = {"json": None, "bytes": None} if changes.keys() - {"alarm"} else {}
            row = self.row(name) | replaced | changes | {"version": self.row(name)["version"] + 1}
            self.rows[name] = {field: value for field, value in row.items() if value is not None}

        for changed in request.get("entries", ()):
            self._change_entries(name, changed)

    def _change_entries(self, name: Name, changed: Message) -> None:
        if name not in self._lives:
            self._lives[name] = Life(next(self._life_ids))
        life = self._lives[name]
        if "log" in changed:
            life.logs[changed["log"]] = changed["last"]
        entries = life.entries.setdefault(_collection_in(changed), {})
        for position, text in changed["changes"]:
            if text is None:
                entries.pop(position, None)
            else:
                entries[position] = text


def _collection_in(fields: Message) -> Collection:
    return ("log", fields["log"]) if "log" in fields else ("map", fields["map"])
