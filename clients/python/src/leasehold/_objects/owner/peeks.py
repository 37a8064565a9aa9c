"""Answers peeks. A peek is the holder's request for a cached state, to serve another process's `read_cached`.

If the object is not in memory, the peek is refused, and the holder reads the database.
"""

from __future__ import annotations

from base64 import b64encode
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING

from ..._core.channel import Message
from ..definitions.definition import Definition
from .access import Access

if TYPE_CHECKING:
    from .store import Store


def answer_peek(store: Store, line: Message) -> None:
    """Answers a peek. If the object has a commit under way, the answer waits for that commit.

    If the object is not in memory, this also begins to load it, so that the next peek finds it.
    """
    kind = store.kinds.get(line["kind"])
    if kind is None:
        _refuse(store, line)
        return

    cached = store.cache.objects.get((kind, line["key"]))
    if cached is not None and cached.commit_waiters is not None:
        cached.commit_waiters.append(partial(_answer_now, store, kind, line))
        return

    _answer_now(store, kind, line)
    if cached is None or not cached.loaded:
        _begin_load(store, kind, line["key"])


def _answer_now(store: Store, kind: Definition, line: Message) -> None:
    cached = store.cache.get_if_readable(kind, line["key"])
    if cached is None:
        _refuse(store, line)
        return

    cached.shard.assignment.count_call()
    data = cached.data
    state = {"bytes": b64encode(data).decode()} if isinstance(data, bytes) else {"json": data}
    store.channel.tell({"type": "peeked", "run": line["run"], **state})


def _refuse(store: Store, line: Message) -> None:
    store.channel.tell({"type": "ran", "run": line["run"], "code": "NOT_MINE", "message": "it is not in memory"})


def _begin_load(store: Store, kind: Definition, key: str) -> None:
    assignment = store.membership.held(store.membership.shard_of(key))
    if assignment is not None and assignment.admits and not assignment.ended:
        with closing(Access(store, assignment, kind, key, stays=False)) as access:
            access.begin_load()
