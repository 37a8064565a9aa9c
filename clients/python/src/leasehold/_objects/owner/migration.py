"""J11: the method that `objects migrate` runs. Every kind has it."""

from typing import Any

from .change import Change
from .turn import Turn

MIGRATE_METHOD = "#migrate"


def store_migration(turn: Turn[Any]) -> bool:
    """Returns whether the row changes."""
    block = turn._block
    row = block.access.cached.kind.migrated(turn.key, block.base.data)
    block.only_change = Change(data=row)
    return row is not None
