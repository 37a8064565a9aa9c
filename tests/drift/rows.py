"""Generates the actions that write the tables of tests/contract/tables.sql.

A turn without a caller gets only rows that no constraint refuses. Commits of different keys that are held up may be
stored in any order, so those never want the same unique value.
"""

from typing import Any

from drift.dice import Dice, Feature
from drift.language import Action

TABLES = ["members", "tags", "ledger"]
# The order of inserts is open between keys, so no query shows it.
QUERIES = (
    "SELECT person, email, team, age FROM members ORDER BY person",
    "SELECT box, tag, weight FROM tags ORDER BY box, tag",
    "SELECT amount, team, receipt FROM ledger ORDER BY amount, team, receipt",
    "SELECT what FROM audit ORDER BY what",
)
TEAMS = (None, "red", "blue")
TAGS = ("p", "q", "'\"é")


class Rows:
    def __init__(self, dice: Dice) -> None:
        self._dice = dice

    def action(self, key: str, *, may_fail: bool, may_compete: bool) -> Action:
        """With `may_compete`, it may want a unique value that another key has."""
        dice = self._dice
        if may_fail and dice.chance(0.5):
            return self._risky_action(key, may_compete)
        return dice.one_of(self._member(), self._member(), ["note", {"member": None}], self._tags(), self.booking())

    def booking(self, **fields: Any) -> Action:
        return ["insert", "ledger", {"amount": self._dice.fresh(), "team": self._dice.choice(TEAMS)} | fields]

    def _member(self, **fields: Any) -> Action:
        return ["note", {"member": {"email": f"e{self._dice.fresh()}", "team": self._dice.choice(TEAMS)} | fields}]

    def _tags(self) -> Action:
        dice = self._dice
        tags = dice.sample(TAGS, dice.randint(0, len(TAGS)))
        return ["note", {"tags": [{"tag": it, "weight": dice.one_of(None, 1, 2)} for it in tags]}]

    def _risky_action(self, key: str, may_compete: bool) -> Action:
        dice = self._dice
        bad_member: dict[str, Any] = dice.one_of({"age": 17}, {"team": "green"}, {"email": None}, {"email": "\0"})
        bad_booking: dict[str, Any] = dice.one_of({"amount": 0}, {"team": "green"})
        actions = [
            self.booking(receipt="wanted" if may_compete else key),
            self.booking(receipt=key),
            self._member(**bad_member),
            self.booking(**bad_booking),
        ]
        if may_compete:
            actions += [self._member(email="wanted")] * 4
        if dice.has(Feature.ERRORS):
            actions.append(["note", {"member": "broken"}])
        return dice.choice(actions)
