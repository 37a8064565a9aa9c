"""K11 for entries: what a turn has read, so that an entry that is put back keeps its unknown fields."""

from ..values.carry import ids_differ
from ..values.json import from_json
from ..values.outline import Node, outline
from .draft import Collection, Position

# A turn may page through any number of entries. It remembers so many characters of those without unknown fields.
MAX_PLAIN_CHARS = 4 * 1024 * 1024

Place = tuple[Collection, Position]


class Origins:
    """An entry that is put is the one that was read as the same object, or else the one that was read in its place."""

    def __init__(self) -> None:
        # It holds each value, so that no other gets its id.
        self._by_identity: dict[int, tuple[object, Node | None]] = {}
        self._by_place: dict[Place, Node] = {}
        self._plain_chars = 0

    def note_read(self, place: Place, value: object, text: str, unknown: Node | None) -> None:
        self._plain_chars += len(text) if unknown is None else 0
        if unknown is not None or self._plain_chars <= MAX_PLAIN_CHARS:
            self._by_identity[id(value)] = (value, unknown)
        self.note_change(place, unknown)

    def note_put(self, place: Place, value: object, text: str, unknown: Node | None) -> None:
        """A new record with another id removes the old one from its place, as a delete does."""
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
