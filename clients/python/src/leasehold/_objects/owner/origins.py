"""Remembers the entries that a turn has read, so that one that is put back keeps its unknown fields.

Unknown fields are those of a stored entry that its class does not declare, as after a rollback. When a value is put,
they are copied from an entry that the turn has read. If the value is the very Python object that a read returned, they
come from that entry. Otherwise they come from the entry that was read at the same position.
"""

from ..values.carry import ids_differ
from ..values.json import from_json
from ..values.outline import Node, outline
from .draft import Collection, Position

# A turn may page through any number of entries, so not all can be remembered. Entries without unknown fields are
# remembered only up to this total length of their JSON. Entries with unknown fields always are.
MAX_PLAIN_CHARS = 4 * 1024 * 1024

Place = tuple[Collection, Position]


class Origins:
    """The entries that one turn has read, with their unknown fields."""

    def __init__(self) -> None:
        # The keys are Python's `id(value)`. Each value is kept too, so that Python gives its id to no other object.
        self._by_identity: dict[int, tuple[object, Node | None]] = {}
        self._by_place: dict[Place, Node] = {}
        self._plain_chars = 0

    def note_read(self, place: Place, value: object, text: str, unknown: Node | None) -> None:
        self._plain_chars += len(text) if unknown is None else 0
        if unknown is not None or self._plain_chars <= MAX_PLAIN_CHARS:
            self._by_identity[id(value)] = (value, unknown)
        self.note_change(place, unknown)

    def note_put(self, place: Place, value: object, text: str, unknown: Node | None) -> None:
        """Notes a put.

        If the new record's `id` field differs from the old record's, it is a different record. The old record's unknown
        fields are then forgotten, as after a delete.
        """
        if unknown and value is not unknown.source and ids_differ(unknown, outline(value, from_json(text))):
            unknown = None
        self.note_change(place, unknown)

    def note_change(self, place: Place, unknown: Node | None) -> None:
        if unknown is None:
            self._by_place.pop(place, None)
        else:
            self._by_place[place] = unknown

    def unknown_fields(self, place: Place, value: object) -> Node | None:
        same = self._by_identity.get(id(value))
        return self._by_place.get(place) if same is None else same[1]
