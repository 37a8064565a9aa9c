"""Judges the tables of people.py: against the stored states at one snapshot, and against what callers were told."""

import json
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from typing import Any, NamedTuple

from testbed.stores.sql import Postgres

# One statement reads one snapshot.
SNAPSHOT = """
SELECT (SELECT json_object_agg(key, state) FROM objects WHERE kind = 'person'),
       (SELECT json_agg(json_build_array(person, email, team, age)) FROM members),
       (SELECT json_agg(json_build_array(person, tag, slot)) FROM tags),
       (SELECT json_agg(json_build_array(receipt, life)) FROM ledger)
"""


class Rule(Enum):
    ONE_ROW = "`members` equals its function of the states"
    LIST = "`tags` equals its function of the states"
    INSERTS = "`ledger` has as many rows of an object as its state has counted"
    ONCE = "no insert is there twice"
    ACKNOWLEDGED = "each acknowledged insert is there"
    REFUSED = "no refused insert is there"
    OWN_REFUSAL = "a turn is refused only by a constraint that its own change can violate"
    MUST_REFUSE = "a turn that violates a constraint is refused"


class Breach(NamedTuple):
    rule: Rule
    evidence: object


@dataclass(frozen=True)
class Request:
    id: str
    key: str
    way: str
    change: dict[str, Any]
    # The constraints that it violates in any case, and those for which that depends on other turns.
    violates: frozenset[str]
    may_violate: frozenset[str]

    @property
    def receipts(self) -> list[str]:
        return [row["receipt"] for row in self.change.get("insert", ())]


class Verdict(NamedTuple):
    request: Request
    # The constraint that has refused it, if any.
    constraint: str | None


def judge(database: Postgres, verdicts: list[Verdict]) -> list[Breach]:
    """Takes a snapshot. Callers may append to `verdicts` meanwhile."""
    earlier = verdicts[:]
    [texts] = database.sql(SNAPSHOT)
    states, members, tags, ledger = (json.loads(it or "[]") for it in texts)

    people = dict(states)
    return [*judge_derived(people, members, tags), *judge_ledger(people, ledger, earlier), *judge_refusals(earlier)]


def judge_derived(people: dict[str, Any], members: list[Any], tags: list[Any]) -> Iterator[Breach]:
    with_email = {key: it for key, it in people.items() if it.get("email") is not None}
    due_members = {(key, it["email"], it.get("team"), it.get("age")) for key, it in with_email.items()}
    if differing := due_members ^ set(map(tuple, members)):
        yield Breach(Rule.ONE_ROW, differing)

    due_tags = {(key, tag, slot) for key, it in people.items() for tag, slot in it.get("tags", {}).items()}
    if differing := due_tags ^ set(map(tuple, tags)):
        yield Breach(Rule.LIST, differing)


def judge_ledger(people: dict[str, Any], ledger: list[Any], verdicts: list[Verdict]) -> Iterator[Breach]:
    rows_of_life = Counter(life for _, life in ledger)
    for key, person in people.items():
        if "life" in person and rows_of_life[person["life"]] != person["inserts"]:
            yield Breach(Rule.INSERTS, (key, person, rows_of_life[person["life"]]))

    stored = Counter(receipt for receipt, _ in ledger)
    for receipt, count in stored.items():
        if count > 1:
            yield Breach(Rule.ONCE, receipt)

    for request, constraint in verdicts:
        present = [it in stored for it in request.receipts]
        if constraint is None and not all(present):
            yield Breach(Rule.ACKNOWLEDGED, request)
        if constraint is not None and any(present):
            yield Breach(Rule.REFUSED, request)


def judge_refusals(verdicts: list[Verdict]) -> Iterator[Breach]:
    for request, constraint in verdicts:
        if constraint is None and request.violates:
            yield Breach(Rule.MUST_REFUSE, request)
        if constraint is not None and constraint not in request.violates | request.may_violate:
            yield Breach(Rule.OWN_REFUSAL, (request, constraint))
