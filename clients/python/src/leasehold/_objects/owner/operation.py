"""An operator's change of an object, such as `shard-manager objects delete`.

The holder makes the change. This process only takes the key's turn, so that no method runs meanwhile, and then replaces
its cached row.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from ..._core.channel import Message
from ..._core.interface import HeldShard
from ..errors import ObjectError, object_error
from .access import Access, ShardLeft
from .batch import not_here

if TYPE_CHECKING:
    from .store import Store


class Operation:
    """One operation. It neither loads nor decodes the object, so it also works on a row that no turn can open."""

    def __init__(self, store: Store, assignment: HeldShard, line: Message) -> None:
        """Joins the key's queue. If this process has not declared the kind, there is no queue to wait in."""
        self.line = line
        self._store = store
        self._assignment = assignment
        self._refusal: ObjectError | None = None
        kind = store.kinds.get(line["kind"])
        self._access = None if kind is None else Access(store, assignment, kind, line["key"], stays=False)
        if self._access is not None:
            self._access.join_queue()

    def refuse(self, number: int, error: ObjectError) -> None:
        """Ends the operation, unless it has begun."""
        self._refusal = error
        if self._access is not None:
            self._access.wake()

    async def serve(self) -> None:
        """Waits for the turn, lets the holder make the change, and answers the holder once."""
        failure: ObjectError | None = ObjectError("OUTCOME_UNKNOWN", "the process is ending")
        try:
            await self._take_turn()
            failure = self._refusal or await self._operate()
        except ShardLeft:
            failure = not_here()
        finally:
            if self._access is not None:
                self._access.close()
            self._store.runs.finish(self, '{"result":null}', failure)

    async def _take_turn(self) -> None:
        access = self._access
        while access is not None and access.cached.turns[0] is not access and self._refusal is None:
            await access.wait()
        if not await self._assignment.confirm() or self._assignment.ending:
            raise ShardLeft

    async def _operate(self) -> ObjectError | None:
        """Tells the holder to make the change now. As with a commit, a hand-over and reads wait for the answer."""

        def answered(answer: Message) -> None:
            if self._access is not None:
                self._access.replace_row(answer, deletes=self.line.get("deletes", False))
                self._access.cached.end_commit()
            self._assignment.end_work()
            if not outcome.done():
                outcome.set_result(answer)

        outcome: asyncio.Future[Message] = self._store.membership.loop.create_future()
        line = {"type": "operate"} | {name: self.line[name] for name in ("run", "kind", "key", "epoch")}
        self._assignment.begin_work()
        if self._access is not None:
            if self._access.cached.kind.is_document:
                line["document"] = True
            self._access.cached.begin_commit()
        self._store.channel.ask(line, answered, self._assignment)
        answer = await outcome
        return object_error(answer, answer["message"]) if answer["type"] == "error" else None
