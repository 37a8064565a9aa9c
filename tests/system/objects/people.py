"""The kind `person` of app.py, which has rows in the tables of people.sql. people.mjs and people.rs are its twins.

A process has it only with the option `tables`, which lists those that its release declares:
  members        derived: one row if the person has an `email`
  members-v2     the same columns with version 2. The e-mail address is in lower case.
  members-wide   version 1 with the further column `domain`
  tags           derived: a row for each of `tags`, which maps a tag to its slot
  ledger         for inserts
  samples        for inserts, and the derived table `last_samples` with the same columns. samples.py has their types.

While the file `hold-rows-KEY` exists, the function of `members` prints `event deriving KEY` and blocks its thread.

`POST /person` makes a `change` by the method `edit`, or in a block if `way` is "block". `once` is the idempotency key.
It answers `n`, which counts the object's turns. A refusal by a constraint is printed from the fields of its type, as
`event violated TABLE CONSTRAINT SORT`. A change has any of these, which happen in this order:
  set: FIELDS            assigns these fields of the state
  insert: ROWS           inserts into `ledger`. The state's `inserts` counts them. Its `life` is the first one's receipt,
                         and is in each row too.
  sample: ROW            inserts into `samples`
  send: [KEY, CHANGE]    sends a message
  delete: true           deletes the object
  erase: true            erases it
  tag: TAG               only in a block: prints `begun TAG`, and waits while the file `hold-TAG` exists
"""

import os
import time
from dataclasses import dataclass
from typing import Any

import leasehold
from events import POLL, log
from leasehold import Turn
from rooms import hold, route
from samples import Sample, sample_of
from starlette.requests import Request
from starlette.routing import Route

State = dict[str, Any]
Change = dict[str, Any]


@dataclass
class Member:
    email: str
    team: str | None
    age: int | None


@dataclass
class WideMember(Member):
    domain: str


@dataclass
class Tag:
    tag: str
    slot: int | None


@dataclass
class Payment:
    receipt: str
    life: str
    amount: int | None = 1
    team: str | None = None
    voucher: str | None = None


LEDGER = leasehold.Table("public.ledger", Payment)
SAMPLES = leasehold.Table("samples", Sample)


def member(key: str, person: State) -> Member | None:
    if os.access(f"hold-rows-{key}", os.F_OK):
        log("deriving", key)
    while os.access(f"hold-rows-{key}", os.F_OK):
        time.sleep(POLL)

    if person.get("email") is None:
        return None
    return Member(person["email"], person.get("team"), person.get("age"))


def lower_case_member(key: str, person: State) -> Member | None:
    row = member(key, person)
    return row and Member(row.email.lower(), row.team, row.age)


def wide_member(key: str, person: State) -> WideMember | None:
    row = member(key, person)
    return row and WideMember(row.email, row.team, row.age, row.email.partition("@")[2])


def tags(_: str, person: State) -> list[Tag]:
    return [Tag(tag, slot) for tag, slot in person.get("tags", {}).items()]


def last_sample(_: str, person: State) -> Sample | None:
    return sample_of(person["sample"]) if "sample" in person else None


def change_state(state: State, change: Change) -> list[Payment]:
    """Returns the rows to insert."""
    state["n"] = state.get("n", 0) + 1
    state.update(change.get("set", {}))

    payments = []
    for row in change.get("insert", ()):
        state["inserts"] = state.get("inserts", 0) + 1
        payments.append(Payment(life=state.setdefault("life", row["receipt"]), **row))
    return payments


class People:
    def __init__(self, tables: list[str]) -> None:
        inserts = [table for name, table in (("ledger", LEDGER), ("samples", SAMPLES)) if name in tables]
        self.kind = leasehold.Kind("person", initial=dict, inserts=inserts)

        if "members" in tables:
            self.kind.table("public.members", key="person")(member)
        if "members-v2" in tables:
            self.kind.table("public.members", key="person", version=2)(lower_case_member)
        if "members-wide" in tables:
            self.kind.table("public.members", key="person")(wide_member)
        if "tags" in tables:
            self.kind.table("tags", key="person")(tags)
        if "samples" in tables:
            self.kind.table("last_samples", key="person")(last_sample)

        @self.kind.method
        def edit(person: Turn[State], change: Change) -> int:
            for payment in change_state(person.state, change):
                person.insert(LEDGER, payment)
            if "sample" in change:
                person.insert(SAMPLES, sample_of(change["sample"]))
            if "send" in change:
                person.send(edit, *change["send"])

            turns = person.state["n"]
            if change.get("delete"):
                person.delete()
            if change.get("erase"):
                person.erase()
            return turns

        self.edit = edit

    async def make(self, body: dict[str, Any]) -> int:
        key = body["key"]
        change = body["change"]
        if body.get("way") != "block":
            return await self.edit.call(key, change, idempotency_key=body.get("once"))

        async with self.kind.open(key, idempotency_key=body.get("once")) as person:
            if not person.repeated:
                person.result = self.edit.function(person, change)
                if "tag" in change:
                    await hold(change["tag"])
        return person.result

    def route(self) -> Route:
        async def respond(body: dict[str, Any], _: Request) -> int:
            try:
                return await self.make(body)
            except leasehold.ConstraintViolated as error:
                log("violated", f"{error.table} {error.constraint} {error.sort}")
                raise

        return route("/person", respond)
