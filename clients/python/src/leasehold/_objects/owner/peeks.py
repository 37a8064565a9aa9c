"""Cached reads of other processes. What is not in memory, the holder reads from the database."""

from __future__ import annotations

from base64 import b64encode
from contextlib import closing
from typing import TYPE_CHECKING

from ..._core.channel import Message
from .access import Access

if TYPE_CHECKING:
    from .store import Store


def answer_peek(store: Store, line: Message) -> None:
    """An object that is not in memory is loaded for the next read."""
    kind, key = store.kinds.get(line["kind"]), line["key"]
    if kind is not None and (cached := store.cache.at_hand(kind, key)):
        cached.shard.assignment.count_call()
        data = cached.data
        state = {"bytes": b64encode(data).decode()} if isinstance(data, bytes) else {"json": data}
        store.channel.tell({"type": "peeked", "run": line["run"], **state})
        return
    store.channel.tell({"type": "ran", "run": line["run"], "code": "NOT_MINE", "message": "it is not in memory"})
    assignment = store.membership.held(store.membership.shard_of(key))
    if kind is not None and assignment is not None and assignment.admits and not assignment.ended:
        with closing(Access(store, assignment, kind, key, stays=False)) as access:
            if not access.cached.loaded:
                access.begin_load()
