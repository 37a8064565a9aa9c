"""Generates the options of a live model, and the scripts of its handlers."""

from typing import Any

from drift.dice import Dice, Feature, Option
from drift.language import DELETIONS, Action, Script
from drift.rows import Rows

# The flag for which a `load` may wait.
LOADED = "loaded"
# The note that a `save` may treat in a way of its own.
SPECIAL = "special"
CLIENTS = ("ann", "bob", "cat", "dan", "eve", "fay")
SHORT_SAVE_DELAY_MS = 1000
ENTRY_CHANGES = ("append", "put", "remove", "trim")
STATE_CHANGES = ("note", "clear")
LIBRARY_ERRORS = (
    *("OUTCOME_UNKNOWN", "VERSION_CONFLICT", "TURN_CANCELLED", "STORE_UNAVAILABLE", "OVERLOADED", "BACKLOG_FULL"),
    *("UNREACHABLE", "UNKNOWN_METHOD", "BAD_SECRET", "NOT_FOUND", "INVALID_FIELD", "INVALID_ARGUMENT", "INVALID_STATE"),
)


class Handlers:
    def __init__(self, dice: Dice) -> None:
        self._dice = dice
        self.may_call = True
        self.options = self._options() if dice.has(Feature.LIVE) else {}

    @property
    def shows_saves(self) -> bool:
        """Whether the outcomes show which changes have shared a save."""
        return bool(self.options.get("save") or self.options.get("document"))

    def may_be_outdated_by(self, turn: Script) -> bool:
        """Whether this script of another turn may make the model obsolete."""
        save = self.options.get("save")
        verbs = {action[0] for action in turn}
        changes_entries = not verbs.isdisjoint(ENTRY_CHANGES)
        if self.options.get("document") and changes_entries:
            return True
        if save is None or "reload" in self.options:
            return False
        return changes_entries or (["write_copy"] in save and not verbs.isdisjoint(STATE_CHANGES))

    def script(self, *, has_connection: bool) -> Script:
        """The script of a `connect` or a `message`, or else of a `use`."""
        dice = self._dice
        script: Script = []
        for _ in range(dice.one_of(1, 2, 2, 3, 4)):
            self._add_action(script, has_connection)

        if has_connection and dice.chance(0.08):
            script.insert(dice.randint(0, len(script)), ["close", dice.one_of(1000, 4000)])
        # The call comes first, so that it does not race with a save.
        if has_connection and dice.chance(0.2, Feature.MESSAGES) and self.may_call:
            called: Script = [["reject", "NO"]] if dice.chance(0.3, Feature.ERRORS) else [["note", "called"]]
            script.insert(0, dice.one_of(["call", "x", called], ["call_existing", "x"]))
        if dice.chance(0.2, Feature.ERRORS):
            script.append(self._failure() if has_connection else dice.one_of(["throw"], ["reject", "NO"]))
        return script

    def add_wait(self, script: Script, flag: str) -> None:
        """Rust may drop a handler whose instance has ended, so no call comes after the wait."""
        after_calls = sum(action[0] in ("call", "call_existing") for action in script)
        script.insert(self._dice.randint(after_calls, len(script)), ["wait", flag])

    def _add_action(self, script: Script, has_connection: bool) -> None:
        dice = self._dice
        add = script.append
        may_edit = self.options.get("save", []) is not None
        dice.follow(
            [
                Option(3 * may_edit, lambda: add(["edit", SPECIAL if dice.chance(0.2) else dice.fresh()])),
                Option(0.7 * may_edit, lambda: add(["edit_copy", dice.fresh()])),
                Option(0.3 * may_edit, lambda: add(["changed"])),
                Option(1.5, lambda: add(["broadcast", dice.fresh()])),
                Option(0.5, lambda: add(["tell", dice.choice(CLIENTS[:3]), dice.fresh()])),
                Option(2 * has_connection, lambda: add([dice.one_of("reply", "relay"), dice.fresh()])),
                Option(1.5 * has_connection, lambda: add([dice.one_of("notes", "who")])),
                Option(4, lambda: add(self._update()), [Feature.DOCUMENT]),
                Option(1.5 * has_connection, lambda: add(["words"]), [Feature.DOCUMENT]),
            ]
        )

    def _update(self) -> Action:
        dice = self._dice
        word = dice.one_of("!", "?", "") if dice.chance(0.15) else f"w{dice.fresh()}"
        # A large update makes a snapshot pay.
        return ["store", word, 70_000] if dice.chance(0.05) else ["store", word]

    def _failure(self) -> Action:
        dice = self._dice
        if dice.chance(0.5):
            return ["raise", dice.choice(LIBRARY_ERRORS)]
        return dice.one_of(["throw"], ["reject", "NO"], ["panic"])

    def _options(self) -> dict[str, Any]:
        dice = self._dice
        options: dict[str, Any] = {"idle": dice.one_of(200, 600_000)}
        if dice.has(Feature.DOCUMENT):
            options["document"] = True
        if dice.chance(0.15):
            options["must_exist"] = True
        if dice.chance(0.3):
            options["event"] = True
        if dice.chance(0.5, Feature.OUTAGES):
            options["retry"] = 500

        if dice.chance(0.1):
            options["save"] = None
        else:
            options |= self._saving_options()

        if dice.chance(0.25):
            options["reload"] = [self._failure()] if dice.chance(0.2, Feature.ERRORS) else []

        load: Script = []
        if dice.chance(0.3, Feature.ENTRIES):
            load.append(dice.one_of(["page", "log:l", {}], ["get", "map:m", "k"]))
        if dice.chance(0.3, Feature.WAITS):
            load.append(["wait", LOADED])
        if dice.chance(0.05, Feature.ERRORS):
            load.append(dice.one_of(["throw"], ["reject", "NO"], ["note", 1], ["publish", []]))
        return options | {"load": load}

    def _saving_options(self) -> dict[str, Any]:
        dice = self._dice
        save: Script = []
        if dice.chance(0.3):
            save.append(["write_copy"])
        if dice.chance(0.3, Feature.ENTRIES):
            save.append(dice.one_of(["put", "map:m", "k", "saved"], ["each", ["append", "log:l", "saved"]]))
        if dice.chance(0.3):
            save.append(["if_saving", SPECIAL, ["publish", [["broadcast", "saved"]]]])
        if dice.chance(0.3, Feature.MESSAGES):
            save.append(["each", ["send", "z", [["note", "saved"]]]])
        if dice.chance(0.5, Feature.TABLES):
            save.append(["each", Rows(dice).booking()])
        if dice.chance(0.3, Feature.TABLES, Feature.ERRORS):
            save.append(["if_saving", SPECIAL, Rows(dice).booking(amount=0)])
        if dice.chance(0.3, Feature.DELETIONS):
            save.append(["if_saving", SPECIAL, dice.choice(DELETIONS)])
        if dice.chance(0.5, Feature.ERRORS):
            save.append(["if_saving", SPECIAL, self._failure()])

        options: dict[str, Any] = {"save": save}
        # The connections of an instance that ends leave in any order, and share their saves in any way.
        if not save and not dice.has(Feature.DOCUMENT) and dice.chance(0.6):
            options["disconnect"] = [["edit", "left"], ["broadcast", "left"]]
        if dice.chance(0.15):
            options["save_delay"] = dice.one_of(SHORT_SAVE_DELAY_MS, 600_000)
        return options
