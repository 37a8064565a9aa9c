"""Decides what the commits of one instance write to its document's log.

The unsaved updates form one batch. While they are too many bytes for a save, commits of their own write parts ahead.
The save writes the last part, so the batch counts together with whatever else that save writes.

A snapshot reserves its numbers at once, so later updates come after it. Its parts are then filled in by chores: commits
between the saves, for which no output waits. Chores also delete the entries that do not count.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ..owner.entries import Log
from .format import PART_BYTES, SAVE_OVERHEAD, Part, frame, weight_of
from .replay import Replay

PARTS_AHEAD = 4
# Edits may wait for one chore, so that is smaller.
PARTS_OF_CHORE = 2
DELETES_OF_CHORE = 2000
# A snapshot is tried whenever the log's weight has grown by a quarter, and by at least this much.
MIN_GROWTH = 16 * 1024
# It is stored if the log weighs this many times as much.
WORTHWHILE = 1.5


@dataclass(slots=True)
class Snapshot:
    batch: bytes
    numbers: range
    written: int = 0


class Writer:
    def __init__(self, replay: Replay, last: int, take_snapshot: Callable[[], bytes | None]) -> None:
        """`last` is the number of the log's last append. `take_snapshot` gives `None` if it has failed."""
        self._take_snapshot = take_snapshot
        # The bytes of the batch that have not been written yet, and how many parts of it were written ahead.
        self._unsaved = bytearray()
        self._parts_ahead = 0
        # Why the next save must fail.
        self._refusal: Exception | None = None

        # The weight of the updates that a load would apply, with the unsaved ones: now, and at the last try of a snapshot.
        self._weight = replay.weight
        self._weight_at_try = replay.snapshot_weight
        self._has_untried_updates = False
        self._is_try_wanted = False
        self._snapshot: Snapshot | None = None

        # The number from which the next snapshot replaces entries.
        self._base = replay.base[0] if replay.base else last + 1
        self._garbage = deque(replay.garbage)

    def refuse(self, error: Exception) -> None:
        """The model has an update that cannot be stored, so its next save fails. Nobody may be shown that update."""
        self._refusal = self._refusal or error

    @property
    def refusal(self) -> Exception | None:
        return self._refusal

    def add(self, update: bytes) -> None:
        self._unsaved += frame(update)
        self._weight += weight_of(update)
        self._has_untried_updates = True

    @property
    def must_write_ahead(self) -> bool:
        return len(self._unsaved) > PART_BYTES and self._refusal is None

    def write_ahead(self, log: Log[Any]) -> None:
        for _ in range(PARTS_AHEAD):
            if self.must_write_ahead:
                self._append(log, has_more=True)

    def save(self, log: Log[Any], *, may_snapshot: bool) -> None:
        """Writes the rest of the batch in a save."""
        if self._refusal is not None:
            raise self._refusal
        if not self._unsaved:
            return

        self._append(log, has_more=False)
        self._weight += SAVE_OVERHEAD

        has_grown = self._weight - self._weight_at_try >= max(MIN_GROWTH, self._weight_at_try / 4)
        if may_snapshot and (has_grown or self._is_try_wanted):
            self._try_snapshot(log)

    def _append(self, log: Log[Any], *, has_more: bool) -> None:
        data = bytes(self._unsaved[:PART_BYTES])
        del self._unsaved[:PART_BYTES]
        log.append(Part(data, self._parts_ahead, has_more, is_snapshot=False).entry())
        self._parts_ahead = self._parts_ahead + 1 if has_more else 0

    def want_snapshot(self) -> None:
        """Call it when the edits have ended. A small update may have emptied a large document."""
        self._is_try_wanted = self._has_untried_updates and self._weight >= MIN_GROWTH

    @property
    def awaits_save(self) -> bool:
        """Whether a snapshot is wanted, but shows updates that must be saved first. Their save then tries it."""
        return self._is_try_wanted and bool(self._unsaved)

    @property
    def has_chore(self) -> bool:
        return bool(self._garbage) or self._snapshot is not None or self._can_try_as_chore

    def do_chore(self, log: Log[Any]) -> None:
        """Old garbage goes first, so that entries are always deleted from the log's start."""
        if self._can_try_as_chore:
            self._try_snapshot(log)
        if not self._garbage and self._snapshot is not None:
            self._fill_in(log, self._snapshot)
        self._delete_garbage(log)

    @property
    def _can_try_as_chore(self) -> bool:
        """A snapshot shows the unsaved updates too, so it must wait until there are none."""
        return self._is_try_wanted and not self._unsaved and self._refusal is None

    def _try_snapshot(self, log: Log[Any]) -> None:
        self._is_try_wanted = False
        if self._snapshot is not None:
            return
        self._has_untried_updates = False
        self._weight_at_try = self._weight

        snapshot = self._take_snapshot()
        if snapshot is None or self._weight < WORTHWHILE * weight_of(snapshot):
            return
        self._weight = weight_of(snapshot)
        self._weight_at_try = self._weight

        batch = frame(snapshot)
        start = log.last + 1
        self._snapshot = Snapshot(batch, range(start, start + math.ceil(len(batch) / PART_BYTES)))
        for _ in self._snapshot.numbers:
            log.delete(log.append(None))

    def _fill_in(self, log: Log[Any], snapshot: Snapshot) -> None:
        numbers = snapshot.numbers
        for number in numbers[snapshot.written :][:PARTS_OF_CHORE]:
            place = snapshot.written
            data = snapshot.batch[place * PART_BYTES : (place + 1) * PART_BYTES]
            log.put(number, Part(data, place, has_more=number != numbers[-1], is_snapshot=True).entry())
            snapshot.written += 1
        if snapshot.written < len(numbers):
            return

        self._garbage.append(range(self._base, numbers.start))
        self._base = numbers.start
        self._snapshot = None

    def _delete_garbage(self, log: Log[Any]) -> None:
        left = DELETES_OF_CHORE
        while self._garbage and left > 0:
            numbers = self._garbage.popleft()
            for number in numbers[:left]:
                log.delete(number)
            if len(numbers) > left:
                self._garbage.appendleft(numbers[left:])
            left -= len(numbers)
