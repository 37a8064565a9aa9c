"""A planted fault: people.py, but each turn writes its rows by its own connection, just before it commits."""

import asyncio
from dataclasses import astuple
from typing import Any

import asyncpg
import leasehold
from people import Change, Payment, People, State, change_state, member, tags


class PeopleWithOwnTransaction(People):
    def __init__(self, store: str) -> None:
        super().__init__(tables=[])
        self.store = store
        self.connection: asyncpg.Connection | None = None
        self.lock = asyncio.Lock()

        @self.kind.method
        async def edit_and_write(person: leasehold.Turn[State], change: Change) -> int:
            payments = change_state(person.state, change)
            try:
                await self.write(person.key, {} if change.get("delete") else person.state, payments)
            except asyncpg.IntegrityConstraintViolationError as error:
                raise leasehold.Rejected(error.constraint_name or error.column_name, code="REFUSED") from error

            turns = person.state["n"]
            if change.get("delete"):
                person.delete()
            return turns

        self.edit_and_write = edit_and_write

    async def write(self, key: str, state: State, payments: list[Payment]) -> None:
        async with self.lock:
            self.connection = database = self.connection or await asyncpg.connect(self.store)
            async with database.transaction():
                await database.execute("DELETE FROM members WHERE person = $1", key)
                await database.execute("DELETE FROM tags WHERE person = $1", key)
                if row := member(key, state):
                    await database.execute("INSERT INTO members VALUES ($1, $2, $3, $4)", key, *astuple(row))
                for tag in tags(key, state):
                    await database.execute("INSERT INTO tags VALUES ($1, $2, $3)", key, *astuple(tag))
                for payment in payments:
                    await database.execute("INSERT INTO ledger VALUES ($1, $2, $3, $4, $5)", *astuple(payment))

    async def make(self, body: dict[str, Any]) -> int:
        try:
            return await self.edit_and_write.call(body["key"], body["change"], idempotency_key=body.get("once"))
        except leasehold.Rejected as error:
            raise leasehold.ConstraintViolated("refused", "unknown", str(error), "check") from error
