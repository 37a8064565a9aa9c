"""Collects what turns do besides changing their state, until it is committed.

A draft holds entries, rows of the user's tables, messages, timers and tasks. In the holder's protocol, a message, a timer
or a task is called a send, and the rows of one turn are called a step. A draft also holds the events that were published,
which are never sent to the holder.
"""

from ..._core.channel import Message
from ..errors import mark_too_large
from ..values.json import size_of

MAX_CHANGES = 10_000
MAX_SENDS = 1000
MAX_BYTES = 4 * 1024 * 1024
# A task's output counts as this many changes towards `MAX_CHANGES`.
CHANGES_PER_OUTPUT = 2

# "log" or "map", and the name.
Collection = tuple[str, str]
# A number in a log, or a key in a map.
Position = int | str


def is_timer(send: Message) -> bool:
    """Whether `send` is a timer and not a message. A task counts as a timer."""
    return "at" in send or "task" in send


def rows_text(rows: list[str]) -> str:
    return f"[{','.join(rows)}]"


class Draft:
    """The entries, rows and sends of one commit. Whatever would exceed a limit raises `OverflowError`, and is not added."""

    __slots__ = ("bytes", "cancelled", "changes", "entries", "events", "logs", "outputs", "sends", "steps", "timers")

    def __init__(self) -> None:
        # JSON text for each entry that is put, and `None` for each that is deleted.
        self.entries: dict[Collection, dict[Position, str | None]] = {}
        # The last number of each log in `entries`.
        self.logs: dict[str, int] = {}
        # The encoded rows of each turn that has any, by table.
        self.steps: list[dict[str, list[str]]] = []
        # Messages, and timers without a name.
        self.sends: list[Message] = []
        # The timers that have a name, and `None` for each name that is cancelled.
        self.timers: dict[str, Message | None] = {}
        # The names that were cancelled, even if they were set again. A task's `then` is stopped only by a cancel, and
        # not by a new task of the same name.
        self.cancelled: set[str] = set()
        # The outputs of the tasks that were started. An output stays if its task is cancelled, so that readers learn of
        # that.
        self.outputs: list[Message] = []
        # The JSON text of each event.
        self.events: list[str] = []
        self.changes = 0
        self.bytes = 0

    def __bool__(self) -> bool:
        """Whether the draft has anything to store."""
        return bool(self.entries or self.sends or self.timers or self.outputs or self.steps)

    def needs_row(self) -> bool:
        """Whether the draft has something that belongs to the object's row: an entry, an output, a timer or a task."""
        return bool(self.entries or self.outputs) or any(self.timers.values()) or any(map(is_timer, self.sends))

    def change(self, of: Collection, position: Position, text: str | None) -> None:
        """Puts the entry `text`, or deletes the entry if `text` is `None`."""
        known = self.entries.get(of, {})
        is_new = position not in known
        more = size_of(text) - size_of(known.get(position))
        if is_new and isinstance(position, str):
            more += size_of(position)
        self._make_room(changes=int(is_new), sends=0, size=more)
        self.entries.setdefault(of, known)[position] = text

    def add_rows(self, table: str, rows: list[str]) -> None:
        """Adds encoded rows to the draft of one turn. A derived table is added even if it has none."""
        self._make_room(changes=0, sends=0, size=sum(size_of(row) + 1 for row in rows))
        if not self.steps:
            self.steps.append({})
        self.steps[0].setdefault(table, []).extend(rows)

    def send(self, send: Message, keep_output_ms: int) -> None:
        """Adds a message, a timer or a task. `keep_output_ms` is 0, unless it is a task with an output."""
        changes = CHANGES_PER_OUTPUT if keep_output_ms else 0
        if "name" in send:
            self.set_timer(send["name"], send, changes)
        else:
            self._make_room(changes=changes, sends=1, size=size_of(send["args"]))
            self.sends.append(send)
        if keep_output_ms:
            output = {it: send[it] for it in ("id", "name") if it in send}
            self.outputs.append(output | {"task": send["method"], "keep_ms": keep_output_ms})

    def set_timer(self, name: str, timer: Message | None, changes: int = 0) -> None:
        """Sets the timer or task `name`, or cancels it if `timer` is `None`."""
        earlier = self.timers.get(name)
        more = size_of(timer["args"] if timer else None) - size_of(earlier["args"] if earlier else None)
        self._make_room(changes=changes, sends=int(name not in self.timers), size=more)
        self.timers[name] = timer
        if timer is None:
            self.cancelled.add(name)

    def publish(self, event: str) -> None:
        self._make_room(changes=0, sends=1, size=size_of(event))
        self.events.append(event)

    def add(self, later: "Draft") -> None:
        """Merges in the draft of the next turn."""
        self._make_room(later.changes, later._count_sends(), later.bytes)
        for of, changes in later.entries.items():
            self.entries.setdefault(of, {}).update(changes)
        self.logs |= later.logs
        self.steps += later.steps
        self.sends += later.sends
        self.outputs += later.outputs
        self.events += later.events
        self.timers |= later.timers
        self.cancelled |= later.cancelled

    def keep_messages(self) -> None:
        """Drops everything except the messages, the events and the rows, because only those outlive a deleted object."""
        self.entries = {}
        self.logs = {}
        self.timers = {}
        self.outputs = []
        self.sends = [send for send in self.sends if not is_timer(send)]

    def add_fields(self, commit: Message) -> None:
        """Adds the draft to the line `commit`. A name that was cancelled and then set again is listed as both."""
        if self.entries:
            commit["entries"] = [
                {form: name, "last": self.logs[name] if form == "log" else 0, "changes": list(changes.items())}
                for (form, name), changes in self.entries.items()
            ]
        if self.steps:
            commit["rows"] = [{table: rows_text(rows) for table, rows in step.items()} for step in self.steps]
        if sends := self.sends + [timer for timer in self.timers.values() if timer]:
            commit["sends"] = sends
        if self.outputs:
            commit["outputs"] = self.outputs

        if cancels := [name for name, timer in self.timers.items() if timer is None or name in self.cancelled]:
            commit["cancels"] = cancels

    def _count_sends(self) -> int:
        return len(self.sends) + len(self.timers) + len(self.events)

    def _make_room(self, changes: int, sends: int, size: int) -> None:
        """Counts further changes and bytes.

        Raises `OverflowError` if `changes`, `sends` or `size` would exceed a limit.
        """
        if self.changes + changes > MAX_CHANGES:
            raise OverflowError(mark_too_large(f"a turn may put or delete {MAX_CHANGES} entries at most"))
        if self._count_sends() + sends > MAX_SENDS:
            raise OverflowError(mark_too_large(f"a turn may have {MAX_SENDS} sends and cancels at most"))
        if self.bytes + size > MAX_BYTES:
            why = f"the entries, rows and arguments of a turn may have {MAX_BYTES} bytes at most"
            raise OverflowError(mark_too_large(why))
        self.changes += changes
        self.bytes += size
