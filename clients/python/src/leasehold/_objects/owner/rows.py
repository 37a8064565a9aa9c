"""Computes the rows of the user's tables: for a turn, and for the holder, when that fills or checks a table."""

from __future__ import annotations

import asyncio
from base64 import b64decode
from collections import deque
from typing import TYPE_CHECKING, Any

from ..._core.callbacks import is_failure
from ..._core.caller import without_caller
from ..._core.channel import Message
from ..._core.clock import now
from ..._core.tasks import start_task
from ..._core.watch.work import Sort
from ..definitions.definition import Definition, Encoded
from ..definitions.table import DerivedTable, Table
from ..scheduler import SLICE_S, Job
from ..values.json import BadValue, size_of
from ..values.typed import bounded
from .draft import MAX_BYTES, rows_text
from .evidence import summary_of

if TYPE_CHECKING:
    from .store import Store

# An answer takes no further object once its results have this many bytes. The holder asks for the rest again.
MAX_ANSWER_BYTES = 4 * 1024 * 1024


def encode_row(kind: Definition, key: str, table: Table[Any], row: object) -> str:
    try:
        return table._rows.encode(row)
    except BadValue as error:
        raise kind.invalid(key, "row", f" of {table.name}{error.path} cannot be encoded: {error}") from error


def derive_rows(
    store: Store, kind: Definition, key: str, data: Encoded, derived: DerivedTable, sort: Sort | None = None
) -> list[str]:
    """The encoded rows of the state in `data`. It raises what the table's function raises.

    The function gets a copy of its own, which is decoded as after a load. So it cannot change the state, and a turn gives
    it the same value as a fill does.
    """
    with store.work(kind.name, key, derived.table.name, sort).marked():
        result = derived.function(key, kind.decode(key, data))
    if result is None:
        return []

    rows = result if isinstance(result, list) else [result]
    return [encode_row(kind, key, derived.table, it) for it in rows]


class Derivations:
    """Answers the holder's `derive` lines, as background work. It uses neither the cache nor any key's queue."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._tasks: set[asyncio.Task[None]] = set()

    def receive(self, line: Message) -> None:
        kind = self._store.kinds[line["kind"]]
        answer = self._answer(line["run"], kind, kind.tables.derived[line["table"]], deque(line["objects"]))
        task = start_task(answer, context=without_caller())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def forget_all(self) -> None:
        """Drops the requests of a connection that has ended. Their numbers mean nothing on the next one."""
        for task in self._tasks:
            task.cancel()

    async def _answer(self, run: int, kind: Definition, derived: DerivedTable, objects: deque[Message]) -> None:
        job = Job(self._store.scheduler, derived, None)
        results = []
        size = 0

        while objects and size <= MAX_ANSWER_BYTES:
            while not job.may_run():
                await job.wait()

            began = now()
            while objects and size <= MAX_ANSWER_BYTES:
                result = self._result(kind, derived, objects.popleft())
                results.append(result)
                size += size_of(result.get("rows"))
                if now() - began >= SLICE_S:
                    break
            job.charge(began)

        self._store.channel.tell({"type": "derived", "run": run, "results": results})

    def _result(self, kind: Definition, derived: DerivedTable, stored: Message) -> Message:
        data = b64decode(stored["bytes"]) if "bytes" in stored else stored["json"]
        try:
            # A function that stops the process is struck and held like a method. The fill then skips that key.
            rows = derive_rows(self._store, kind, stored["key"], data, derived, "method")
            return {"rows": bounded(rows_text(rows), MAX_BYTES)}
        except BaseException as error:
            if not is_failure(error):
                raise
            return {"error": summary_of(error)}
