"""The methods that the command `shard-manager objects migrate` runs. Every kind has them."""

from collections.abc import Callable
from typing import Any

from ..definitions.definition import Definition
from ..errors import ObjectError
from .change import Change
from .turn import Turn


def store_migration(turn: Turn[Any]) -> bool:
    """Stores the object's state as this code reads it. Returns whether that changes the row."""
    block = turn._block
    row = block.access.cached.kind.migrated(turn.key, block.base.data)
    block.only_change = Change(data=row)
    return row is not None


def would_migrate(turn: Turn[Any], rows: list[str]) -> list[bool]:
    """Returns for each of `rows` whether it needs a migration. Raises if one cannot be decoded. Nothing is stored."""
    block = turn._block
    block.only_change = Change(data=None)
    return [_needs_migration(block.access.cached.kind, turn.key, row) for row in rows]


def _needs_migration(kind: Definition, key: str, row: str) -> bool:
    kind.decode(key, row)
    try:
        return kind.migrated(key, row) is not None
    except ObjectError:
        return True  # Turns can read it. Only its migration fails, and says why.


MIGRATION_METHODS: dict[str, Callable[..., Any]] = {"#migrate": store_migration, "#would_migrate": would_migrate}
