"""Decides whether another turn's change makes the instance of a model without `reload` obsolete (N3).

A part of an object is its state, or one of its logs or maps. A model does not declare its parts. They are learnt from
what its load opens and its saves write.
"""

from ..owner.change import STATE, Part

MAX_FOREIGN_PARTS = 256


class Parts:
    def __init__(self) -> None:
        self.opened: set[Part] = set()
        self._written: set[Part] = set()
        # The parts that other turns have changed.
        self._foreign: set[Part] = set()
        # Why the model is obsolete, if it is.
        self.conflict: str | None = None

    def note_foreign(self, parts: set[Part], untold: set[Part]) -> str | None:
        """Notes the commit of other turns. Returns why the instance is obsolete, if it is.

        Args:
            parts: What the turns have changed.
            untold: Those of `parts` that a turn has changed without publishing to the handler `event`, which keeps the
                model current.
        """
        self._foreign |= parts
        conflict = self._find_conflict(parts, untold)
        if conflict:
            self.conflict = conflict
        return conflict

    def _find_conflict(self, parts: set[Part], untold: set[Part]) -> str | None:
        if written := parts & self._written:
            return _changed(written, "save writes")
        if opened := untold & self.opened:
            return _changed(opened, "load has read")
        if len(self._foreign) > MAX_FOREIGN_PARTS:
            return f"other turns have changed more than {MAX_FOREIGN_PARTS} logs and maps"
        return None

    def note_save(self, parts: set[Part]) -> str | None:
        """Notes what a save writes. Returns why it must not be committed, if it would overwrite another turn."""
        if foreign := parts & self._foreign:
            return _changed(foreign, "save writes")

        self._written |= parts
        return None


def _changed(parts: set[Part], use: str) -> str:
    form, name = part = min(parts)
    described = "the state" if part == STATE else f"the {form} {name!r}"
    return f"another turn has changed {described}, which {use}"
