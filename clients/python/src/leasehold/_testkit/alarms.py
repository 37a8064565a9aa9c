"""The testkit's alarms. Each is sent when it is due and its shard is served, until a commit clears it."""

from collections import Counter
from collections.abc import Hashable

from .._core.channel import Message
from .runner import Runner
from .tables import Name, Tables, name_in, next_pause
from .timetable import Timetable


class Alarms:
    """The alarms of all objects. Their times and pauses outlive memberships."""

    _runner: Runner

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self.timetable = Timetable(self._obstacle_of)
        self._times: dict[Name, int] = {}
        # The last pause of each alarm that has failed since it was set.
        self._pauses: dict[Name, int] = {}
        # The unanswered alarms, each with the pause that came before it.
        self._running: dict[Name, int] = {}
        # For each kind, the number of free slots: how many more of its alarms may run at once.
        self._slots = Counter[str]()

    def connect(self, runner: Runner) -> None:
        for name in list(self._running):
            self.done(name, failed=False)
        self._runner = runner
        self._slots.clear()

    def subscribe(self, kind: str, most: int) -> None:
        self._slots[kind] = most - sum(name[0] == kind for name in self._running)

    def commit(self, commit: Message) -> None:
        name = name_in(commit)
        if "alarm" in commit or commit.get("delete"):
            self._pauses.pop(name, None)
            self._times.pop(name, None)
            self.timetable.remove(name)
        if commit.get("alarm") is not None:
            self._times[name] = commit["alarm"]
            if name not in self._running:
                self.timetable.add(name, commit["alarm"])

    def done(self, name: Name, *, failed: bool) -> None:
        if name not in self._running:
            return

        last_pause = self._running.pop(name)
        self._slots[name[0]] += 1
        if (time := self._times.get(name)) is None:
            return
        if failed:
            self._pauses[name] = next_pause(last_pause)
            time = max(time, self._tables.unix_ms + self._pauses[name])
        self.timetable.add(name, time)

    def is_idle(self) -> bool:
        return not self._running and not self.timetable.has_due(self._tables.unix_ms)

    def start_due(self) -> None:
        for name in self.timetable.take_due(self._tables.unix_ms):
            kind, key = name
            self._running[name] = self._pauses.get(name, 0)
            self._slots[kind] -= 1
            epoch = self._runner.epoch_of(key)
            self._runner.tell({"type": "alarm", "kind": kind, "key": key, "epoch": epoch, "alarm": self._times[name]})

    def _obstacle_of(self, name: Name) -> Hashable:
        """What keeps the alarm from running, or `None`.

        That is its shard if the shard is not served here. It is its kind if the kind already runs as many alarms as it
        may.
        """
        kind, key = name
        if shard := self._runner.missing_shard(key):
            return shard
        return kind if self._slots[kind] <= 0 else None
