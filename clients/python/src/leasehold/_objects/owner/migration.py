"""The methods that the command `shard-manager objects migrate` runs. Every kind has them."""

from collections.abc import Callable
from typing import Any

from .change import Change
from .turn import Turn


def store_migration(turn: Turn[Any]) -> bool:
    """Applies the kind's `migrate` to the object's row, and stores the result. Returns whether that changes the row."""
    block = turn._block
    row = block.access.cached.kind.migrated(turn.key, block.base.data)
    block.only_change = Change(data=row)
    return row is not None


def would_migrate(turn: Turn[Any], rows: list[str]) -> list[bool]:
    """Returns for each of `rows` whether `migrate` would change it. Nothing is stored."""
    block = turn._block
    block.only_change = Change(data=None)
    return [block.access.cached.kind.migrated(turn.key, row) is not None for row in rows]


MIGRATION_METHODS: dict[str, Callable[..., Any]] = {"#migrate": store_migration, "#would_migrate": would_migrate}
