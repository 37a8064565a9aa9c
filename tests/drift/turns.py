"""Generates the scripts of turns and tasks, so that no two pieces of their work can run in either order.

Two rules see to that. A script causes at most one chain of immediate work. And each timer, alarm and delayed task has a
*phase* of its own: the milliseconds of its time beyond a whole second. Steps move the clock by whole seconds, and the
pauses after failures are whole seconds too. So work of different phases is never due together.
"""

import base64
from dataclasses import dataclass, replace
from typing import Any

from drift.dice import Dice, Feature, Option
from drift.language import DELETIONS, Action, Script
from drift.rows import Rows

SECOND_MS = 1000
MAX_DEPTH = 2
# The flag that ends the failures of the alarm.
MENDED = "mended"
UPDATES = "log:leasehold.updates"
# No client connects to it.
SPARE_KEY = "w"
NAMES = ("t", "u")
# UTF-16 has the last two in the other order.
MAP_KEYS = ("k", "k", "l", "K", "10", "9", "é", "\uff5e", "\U0001f600")
ODD_VALUES: tuple[Any, ...] = (None, False, 0, "", -1.5, [], {}, "é\n\U0001f600", {"b": [1, None], "a": {}}, 2**53 - 1)


@dataclass(frozen=True)
class Place:
    """Where a script runs."""

    key: str
    phase: int = 0
    depth: int = 0
    # Whether it is async, and so may read entries.
    may_wait: bool = False
    # Whether it may cause immediate work. Not so if something else may run right after it.
    may_chain: bool = True
    # Whether a caller gets its error. Elsewhere an error would stop `advance` in the middle of a second.
    has_caller: bool = False
    # The keys that its chain has already been through.
    visited: tuple[str, ...] = ()


class Turns:
    def __init__(self, dice: Dice, keys: list[str], live: dict[str, Any]) -> None:
        self._dice = dice
        self._keys = keys
        self._live = live
        self._rows = Rows(dice)
        self._timed_keys: set[str] = set()
        self._phases = dice.sample(range(1, SECOND_MS), 300)
        self.collections = ["log:l", "map:m"] if dice.has(Feature.ENTRIES) or dice.has(Feature.FOLLOWERS) else []
        if dice.has(Feature.LIVE):
            self.collections.append("log:notes")

    def script(self, place: Place) -> Script:
        dice = self._dice
        script: Script = []
        for _ in range(dice.one_of(1, 1, 2, 2, 3, 4)):
            self._add_action(script, place)

        if place.may_chain and place.depth < MAX_DEPTH and dice.chance(0.5):
            at = dice.randint(0, len(script))
            script[at:at] = self._immediate_work(place)

        # A change after a deletion is an error. For an alarm, Rust raises that only at the end of the turn.
        if dice.chance(0.2, Feature.DELETIONS):
            may_go_on = place.has_caller and not any(action[0] == "alarm" for action in script)
            script.insert(dice.randint(0, len(script)) if may_go_on else len(script), dice.choice(DELETIONS))
        elif place.has_caller and dice.chance(0.15, Feature.BAD_INPUT):
            script.insert(dice.randint(0, len(script)), self._bad_action())
        if dice.chance(0.15, Feature.ERRORS):
            script.append(["throw"] if place.has_caller and dice.chance(0.5) else ["reject", "NO"])
        return script

    def alarm_script(self) -> Script:
        """It runs for any key and in any phase, so it causes no further work."""
        dice = self._dice
        script: Script = [["note", dice.one_of("$now", "$alarm", "$due")]]
        if dice.chance(0.5, Feature.TABLES):
            script.append(self._rows.booking())
        if dice.chance(0.3, Feature.ERRORS):
            script.append(["fail", MENDED])
        if dice.chance(0.3):
            script.append(["alarm", None])
        if dice.chance(0.3, Feature.DELETIONS):
            script.append(dice.choice(DELETIONS))
        return script

    def value(self) -> Any:
        return self._dice.choice(ODD_VALUES) if self._dice.chance(0.15) else self._dice.fresh()

    def event(self) -> Action:
        dice = self._dice
        if "event" not in self._live:
            return ["publish", self.value()]

        script: Script = [["broadcast", dice.fresh()]]
        if self._live["save"] is not None and dice.chance(0.4):
            script.insert(dice.randint(0, 1), ["edit", dice.fresh()])
        if dice.chance(0.15, Feature.ERRORS):
            script.append(dice.one_of(["throw"], ["reject", "NO"]))
        return ["publish", script]

    def range_in(self, of: str) -> dict[str, Any]:
        return self._bounds(of) | ({"reverse": True} if self._dice.chance(0.4) else {})

    def _bounds(self, of: str) -> dict[str, Any]:
        dice = self._dice
        bounds: dict[str, Any] = {it: self._position(of) for it in ("after", "before") if dice.chance(0.3)}
        if dice.chance(0.5):
            bounds["limit"] = dice.randint(1, 3)
        return bounds

    def _position(self, of: str) -> int | str:
        return self._dice.randint(0, 4) if of.startswith("log:") else self._dice.choice(MAP_KEYS)

    def _add_action(self, script: Script, place: Place) -> None:
        dice = self._dice
        add = script.append
        may_delay = place.depth < MAX_DEPTH
        dice.follow(
            [
                Option(2, lambda: add(["note", self.value()])),
                Option(0.5, lambda: add(["note", dice.one_of("$now", "$due", "$alarm", "$key")])),
                Option(0.3, lambda: add(["clear"])),
                Option(place.has_caller, lambda: add(["give", dice.one_of("$state", "$alarm", self.value())])),
                Option(3 * len(self.collections), lambda: add(self._entry_action(place))),
                Option(2 * may_delay, lambda: add(self._timer(place)), [Feature.TIMERS]),
                Option(0.7, lambda: add(["cancel", dice.choice(NAMES)]), [Feature.TIMERS]),
                Option(2 * may_delay, lambda: add(self._delayed_task(place)), [Feature.TASKS]),
                Option(0.7, lambda: add(["cancel", dice.choice(NAMES)]), [Feature.TASKS]),
                Option(1.5, lambda: add(self._alarm(place)), [Feature.ALARMS]),
                Option(0.5, lambda: add(["alarm", None]), [Feature.ALARMS]),
                Option(7, lambda: add(self._row_action(place)), [Feature.TABLES]),
                Option(2, lambda: add(self.event()), [Feature.LIVE]),
                Option(1, lambda: add(["append", UPDATES, self._document_entry()]), [Feature.DOCUMENT]),
                Option(0.3, lambda: add(["remove", UPDATES, dice.randint(1, 3)]), [Feature.DOCUMENT]),
            ]
        )

    def _row_action(self, place: Place) -> Action:
        return self._rows.action(place.key, may_fail=place.has_caller, may_compete=place.may_chain)

    def _entry_action(self, place: Place) -> Action:
        dice = self._dice
        of = dice.choice(self.collections)
        position = self._position(of)
        is_log = of.startswith("log:")

        write = ["append", of, self.value()] if is_log else ["put", of, position, self.value()]
        actions = [write, write, write, ["remove", of, position]]
        # This fails for a number that the log has not given out.
        if is_log and place.has_caller:
            actions.append(["put", of, position, self.value()])
        if place.may_wait:
            actions += [["get", of, position], ["page", of, self.range_in(of)], ["trim", of, self._bounds(of)]]
        return dice.choice(actions)

    def _document_entry(self) -> Any:
        """An entry of a document's log as another program might write it: whole, a part of a batch, or damaged."""
        dice = self._dice
        word = f"w{dice.fresh()}".encode()
        data = base64.b64encode(len(word).to_bytes(4, "big") + word).decode()
        entry: dict[str, Any] = {"data": data}
        for field, value in (("part", 1), ("more", True), ("snapshot", True)):
            if dice.chance(0.15):
                entry[field] = value
        if dice.chance(0.7):
            return entry

        at = dice.randrange(len(data))
        damaged = dice.one_of(data[:at], data[:at] + dice.choice("!-= \n") + data[at:])
        wrong_field = {dice.one_of("data", "part", "more", "snapshot"): dice.choice(ODD_VALUES)}
        return dice.one_of(entry | {"data": damaged}, entry | wrong_field, dice.choice(ODD_VALUES))

    def _bad_action(self) -> Action:
        dice = self._dice
        text = dice.one_of(
            "", "\0", "no spaces", "leasehold.x", "é" * dice.one_of(64, 65, 128, 129, 256, 257, 512, 513)
        )
        return dice.one_of(
            ["append", f"log:{text}", 1],
            ["put", f"map:{text}", "k", 1],
            ["put", "map:m", text, 1],
            ["remove", "map:m", text],
            ["put", "log:l", dice.one_of(0, 99), 1],
            ["send", text, []],
            ["cancel", text],
            ["send", "z", [], {"name": text, "after": SECOND_MS}],
            ["start", "bare", [], {"name": text, "after": SECOND_MS}],
        )

    def _delay(self, place: Place) -> tuple[int, int]:
        """A delay that ends in a new phase, and that phase."""
        phase = self._phases.pop()
        return self._dice.randint(0, 2) * SECOND_MS + (phase - place.phase) % SECOND_MS, phase

    def _claim(self, key: str) -> bool:
        """Whether delayed work may have a turn of this key. `advance` does not wait for an instance's reaction to one."""
        if not self._live or key not in self._keys:
            return True
        is_free = key not in self._timed_keys
        self._timed_keys.add(key)
        return is_free

    def _alarm(self, place: Place) -> Action:
        return ["alarm", self._delay(place)[0]] if self._claim(place.key) else ["note", "$alarm"]

    def _named(self, when: dict[str, Any]) -> dict[str, Any]:
        return when | {"name": self._dice.choice(NAMES)} if self._dice.chance(0.6) else when

    def _message(self, place: Place, when: dict[str, Any]) -> Action:
        method = self._dice.one_of("run", "run", "run_async", "run_existing", "run_creating")
        script = self.script(replace(place, may_wait=method == "run_async"))
        return ["send", place.key, script, when if method == "run" else when | {"method": method}]

    def _timer(self, place: Place) -> Action:
        after, phase = self._delay(place)
        key = self._dice.choice(self._keys)
        receiver = Place(key if self._claim(key) else SPARE_KEY, phase, place.depth + 1)
        return self._message(receiver, self._named({"after": after}))

    def _immediate_work(self, place: Place) -> Script:
        dice = self._dice
        is_live = dice.has(Feature.LIVE)
        if not is_live and dice.chance(0.4, Feature.TASKS):
            return [self._task(Place(place.key, place.phase, place.depth + 1), {}, may_retry=False)]

        # An instance reacts to a turn of its key, so a second turn of that key would race with it.
        visited = (*place.visited, place.key)
        receivers = [it for it in self._keys if not (is_live and it in visited)]
        if not dice.has(Feature.MESSAGES) or not receivers:
            return []

        last = Place(dice.choice(receivers), place.phase, place.depth + 1, visited=visited)
        if last.phase != 0 and not self._claim(last.key):
            return []

        earlier = [replace(last, may_chain=False)] * (0 if is_live else dice.one_of(0, 0, 1, 2))
        return [self._message(it, {}) for it in (*earlier, last)]

    def _delayed_task(self, place: Place) -> Action:
        if not self._claim(place.key):
            return ["cancel", self._dice.choice(NAMES)]

        after, phase = self._delay(place)
        return self._task(Place(place.key, phase, place.depth + 1), {"after": after}, may_retry=True)

    def _task(self, place: Place, when: dict[str, Any], *, may_retry: bool) -> Action:
        dice = self._dice
        task = (
            dice.one_of("stream", "brief") if dice.chance(0.7, Feature.OUTPUTS) else dice.one_of("work", "once", "bare")
        )

        script: Script = []
        if dice.chance(0.4):
            # An instance would react to this turn while the task goes on.
            if dice.has(Feature.LIVE):
                return ["start", "bare", [self.own_call(place)], self._named(when)]
            script.append(self.own_call(place))
        if task in ("stream", "brief"):
            values = [dice.one_of("$attempt", "$name", "$may_have_begun", self.value()) for _ in range(3)]
            script += [["emit", it] for it in values[: dice.randint(0, 3)]]

        # A `bare` task that fails for good fails the step `advance`.
        if dice.chance(0.4, Feature.ERRORS):
            failures: Script = [] if task == "bare" else [["reject", "NO"]]
            if may_retry:
                failures.append(["in_attempt", 1, ["throw"]])
            if task in ("once", "brief") or (may_retry and task != "bare"):
                failures.append(["throw"])
            script += dice.sample(failures, min(1, len(failures)))

        script.append(["return", self.script(place)])
        return ["start", task, script, self._named(when)]

    def own_call(self, place: Place) -> Action:
        """It causes no further work, since its attempt may be repeated. It gives nothing, since that would be marked."""
        script = self.script(Place(place.key, place.phase, MAX_DEPTH, may_chain=False))
        return ["own_call", [it for it in script if it[0] not in ("append", "alarm", "reject")]]
