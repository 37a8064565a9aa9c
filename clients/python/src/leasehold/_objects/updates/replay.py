"""Joins the entries of a document's log into its updates."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from .format import SAVE_OVERHEAD, Part, unframe, weight_of


@dataclass(slots=True)
class Unfinished:
    """A batch whose last part has not come yet."""

    start: int
    parts: list[Part] = field(default_factory=list)

    @property
    def numbers(self) -> range:
        return range(self.start, self.start + len(self.parts))

    def goes_on_with(self, number: int, part: Part) -> bool:
        return part.place == len(self.parts) and number == self.numbers.stop


class Replay:
    def __init__(self) -> None:
        # The newest whole snapshot, if there is one, and the whole updates after it.
        self.updates: list[bytes] = []
        self.weight = 0
        self.snapshot_weight = 0
        # The first entry that counts: that of the snapshot, or else the log's first. Deletes begin at the log's start.
        self.base: tuple[int, Part] | None = None
        # The number of the last entry that was added.
        self.last = 0
        self._first = 0
        self._unfinished: Unfinished | None = None
        self._garbage: list[range] = []

    def add(self, entries: Iterable[tuple[int, object]]) -> None:
        """Takes the next entries, in the order of their numbers."""
        for number, entry in entries:
            self._add(number, Part.of_entry(number, entry))

    @property
    def garbage(self) -> list[range]:
        """The entries that a snapshot has replaced, and the parts of batches that are not whole."""
        return [*self._garbage, self._unfinished.numbers] if self._unfinished else self._garbage

    def _add(self, number: int, part: Part) -> None:
        if self.base is None:
            self.base = (number, part)
            self._first = number
        self.last = number

        batch = self._unfinished
        self._unfinished = None
        if batch is None or not batch.goes_on_with(number, part):
            if batch is not None:
                self._garbage.append(batch.numbers)
            batch = Unfinished(number)

        # The start of this part's batch has been deleted.
        if not batch.goes_on_with(number, part):
            self._garbage.append(range(number, number + 1))
            return

        batch.parts.append(part)
        if part.has_more:
            self._unfinished = batch
        else:
            self._take(batch, part.is_snapshot)

    def _take(self, batch: Unfinished, is_snapshot: bool) -> None:
        if is_snapshot:
            self.updates = []
            self.weight = 0
            self.base = (batch.start, batch.parts[0])
            self._garbage = [range(self._first, batch.start)] if self._first < batch.start else []

        for update in unframe(b"".join(part.data for part in batch.parts), batch.start):
            self.updates.append(update)
            self.weight += weight_of(update)
        if is_snapshot:
            self.snapshot_weight = self.weight
        else:
            self.weight += SAVE_OVERHEAD
