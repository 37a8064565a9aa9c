"""A Yjs document as the structs of its authors. It knows what each struct builds on, but not the order of a text.

That is enough for a server: to see what is new in an update, whether the update fits, and what a client lacks.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from .author import Author
from .causal_order import CausalOrder
from .update import Id, Struct, Update, join_update, read_stored, write_state_vector


@dataclass(slots=True)
class Fit:
    # What the document lacks and can take. Each struct comes after those that it builds on.
    change: Update
    # What it lacks and cannot take, and what that needs first.
    rest: Update
    needed: set[Id]

    @property
    def is_whole(self) -> bool:
        return not self.needed


class History:
    def __init__(self) -> None:
        self._authors: dict[int, Author] = {}
        # What the stored updates have that does not fit yet, and what that needs first.
        self._waiting = Update()
        self._needed: set[Id] = set()
        # How many surrogate pairs were cut in half.
        self.cut_pairs = 0

    @property
    def is_complete(self) -> bool:
        return not self._needed

    def restore(self, data: bytes) -> None:
        """Takes a stored update. The general API can have stored it before those that it builds on."""
        update = read_stored(data)
        if self._is_next_edit(update):
            self.add(update)
        else:
            self._add_or_keep(update)

        if self._needed:
            self.add_waiting()

    def _is_next_edit(self, update: Update) -> bool:
        """Whether `update` has at most one struct, is all new, and fits. For a keystroke, this is far quicker than `fit`."""
        if len(update.structs) > 1:
            return False

        for struct in update.structs:
            if struct.clock != self._end_of(struct.client) or struct.end == struct.clock:
                return False
            for needed in (struct.origin, struct.right_origin, struct.parent):
                if needed is not None and needed[1] >= self._end_of(needed[0]):
                    return False

        for client, spans in update.deletes.items():
            author = self._authors.get(client)
            if author is None:
                return False
            for start, end in spans:
                if start == end or end > author.end or author.is_deleted(start, end):
                    return False
        return True

    def _end_of(self, client: int) -> int:
        author = self._authors.get(client)
        return 0 if author is None else author.end

    def add_waiting(self) -> Update:
        """Adds what fits by now of the stored updates, and returns that."""
        if not any(client in self._authors and clock < self._authors[client].end for client, clock in self._needed):
            return Update()

        waiting = self._waiting
        self._waiting = Update()
        self._needed = set()
        waiting.structs.sort(key=lambda struct: struct.clock)
        return self._add_or_keep(waiting)

    def _add_or_keep(self, update: Update) -> Update:
        fit = self.fit(update)
        self.add(fit.change)

        self._needed |= fit.needed
        self._waiting.structs += fit.rest.structs
        for client, spans in fit.rest.deletes.items():
            self._waiting.deletes.setdefault(client, []).extend(spans)
        return fit.change

    def fit(self, update: Update) -> Fit:
        """Changes nothing. Give the result's change to `add` before any other."""
        order = CausalOrder(update.structs, self._authors)
        fit = Fit(Update(order.structs), Update(order.rest), order.needed)

        for client, spans in update.deletes.items():
            author = self._authors.get(client)
            known_end = order.end_of(client)
            for start, end in spans:
                if end > known_end:
                    fit.rest.deletes.setdefault(client, []).append((start, end))
                    fit.needed.add((client, known_end))

                fitting_end = min(end, known_end)
                if start < fitting_end and not (author and author.is_deleted(start, fitting_end)):
                    fit.change.deletes.setdefault(client, []).append((start, fitting_end))

        if len(fit.change.structs) == len(update.structs) and fit.change.deletes == update.deletes:
            fit.change.encoded = update.encoded
        return fit

    def add(self, change: Update) -> None:
        for struct in change.structs:
            self._add_struct(struct)

        for client, spans in change.deletes.items():
            author = self._authors[client]
            for start, end in spans:
                self.cut_pairs += author.split_at(start)
                self.cut_pairs += author.split_at(end)
                author.delete(start, end)

    def _add_struct(self, struct: Struct) -> None:
        if struct.right_origin is not None:
            client, clock = struct.right_origin
            self.cut_pairs += self._authors[client].split_at(clock)
        if struct.origin is not None:
            client, clock = struct.origin
            self.cut_pairs += self._authors[client].split_at(clock + 1)

        if neighbour := struct.origin or struct.right_origin:
            client, clock = neighbour
            struct.parent = self._authors[client].find(clock).parent

        if struct.client not in self._authors:
            self._authors[struct.client] = Author(struct.client)
        self._authors[struct.client].append(struct)

    def state_vector(self) -> bytes:
        return write_state_vector({client: author.end for client, author in self._authors.items()})

    def encode(self, known_ends: Mapping[int, int] | None = None) -> bytes:
        """The whole document as one update, or what a client with this state vector lacks."""
        structs: dict[int, bytes] = {}
        deletes: dict[int, bytes] = {}
        for client, author in self._authors.items():
            start = known_ends.get(client, 0) if known_ends else 0
            if start < author.end:
                structs[client] = author.encode_structs(start, self._is_deleted)
            if author.has_deletes:
                deletes[client] = author.encode_deletes()
        return join_update(structs, deletes)

    def _is_deleted(self, struct_id: Id) -> bool:
        client, clock = struct_id
        return self._authors[client].is_deleted(clock, clock + 1)
