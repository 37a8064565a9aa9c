"""What turns have done beside changing their state, until it is committed."""

from ..._core.channel import Message
from ..values.json import size_of

MAX_CHANGES, MAX_SENDS, MAX_BYTES = 10_000, 1000, 4 * 1024 * 1024
CHANGES_PER_OUTPUT = 2

# "log" or "map", and the name.
Collection = tuple[str, str]
# A number in a log, or a key in a map.
Position = int | str


def is_timer(send: Message) -> bool:
    """A task is a timer too."""
    return "at" in send or "task" in send


class Draft:
    """A method that would go beyond a limit raises `OverflowError`, and changes nothing."""

    __slots__ = ("bytes", "cancelled", "changes", "entries", "logs", "outputs", "sends", "timers")

    def __init__(self) -> None:
        # JSON text for each entry that is put, and `None` for each that is deleted.
        self.entries: dict[Collection, dict[Position, str | None]] = {}
        # The last number of each log in `entries`.
        self.logs: dict[str, int] = {}
        # Messages, and timers without a name.
        self.sends: list[Message] = []
        # The other timers, and `None` for each that is cancelled.
        self.timers: dict[str, Message | None] = {}
        # The names that were cancelled, also if they were set again. Only a cancel stops the `then` of a task.
        self.cancelled: set[str] = set()
        # The outputs of the tasks that were started. One stays if its task is cancelled, so that readers hear of that.
        self.outputs: list[Message] = []
        self.changes = self.bytes = 0

    def __bool__(self) -> bool:
        return bool(self.entries or self.sends or self.timers or self.outputs)

    def needs_row(self) -> bool:
        """Whether it has something that ends with the object."""
        return bool(self.entries or self.outputs) or any(self.timers.values()) or any(map(is_timer, self.sends))

    def starts_task(self) -> bool:
        return any(send and "task" in send for send in (*self.sends, *self.timers.values()))

    def change(self, of: Collection, position: Position, text: str | None) -> None:
        known = self.entries.get(of, {})
        is_new = position not in known
        more = size_of(text) - size_of(known.get(position))
        self._make_room(is_new, 0, more + (size_of(position) if is_new and isinstance(position, str) else 0))
        self.entries.setdefault(of, known)[position] = text

    def send(self, send: Message, keep_output_ms: int) -> None:
        """`keep_output_ms` is 0, unless it starts a task with an output."""
        changes = CHANGES_PER_OUTPUT if keep_output_ms else 0
        if "name" in send:
            self.set_timer(send["name"], send, changes)
        else:
            self._make_room(changes, 1, size_of(send["args"]))
            self.sends.append(send)
        if keep_output_ms:
            output = {it: send[it] for it in ("id", "name") if it in send}
            self.outputs.append(output | {"task": send["method"], "keep_ms": keep_output_ms})

    def set_timer(self, name: str, timer: Message | None, changes: int = 0) -> None:
        earlier = self.timers.get(name)
        more = size_of(timer["args"] if timer else None) - size_of(earlier["args"] if earlier else None)
        self._make_room(changes, name not in self.timers, more)
        self.timers[name] = timer
        if timer is None:
            self.cancelled.add(name)

    def add(self, later: "Draft") -> None:
        """Takes in the draft of the next turn."""
        self._make_room(later.changes, len(later.sends) + len(later.timers), later.bytes)
        for of, changes in later.entries.items():
            self.entries.setdefault(of, {}).update(changes)
        self.logs |= later.logs
        self.sends += later.sends
        self.outputs += later.outputs
        self.timers |= later.timers
        self.cancelled |= later.cancelled

    def keep_messages(self) -> None:
        """The object is deleted, and only its messages outlive it."""
        self.entries, self.logs, self.timers, self.outputs = {}, {}, {}, []
        self.sends = [send for send in self.sends if not is_timer(send)]

    def add_fields(self, commit: Message, *, knows_tasks: bool) -> None:
        """Only a holder that `knows_tasks` takes a name that is both cancelled and set."""
        if self.entries:
            commit["entries"] = [
                {form: name, "last": self.logs[name] if form == "log" else 0, "changes": list(changes.items())}
                for (form, name), changes in self.entries.items()
            ]
        if sends := self.sends + [timer for timer in self.timers.values() if timer]:
            commit["sends"] = sends
        if self.outputs:
            commit["outputs"] = self.outputs
        also_cancelled = self.cancelled if knows_tasks else ()
        if cancels := [name for name, timer in self.timers.items() if timer is None or name in also_cancelled]:
            commit["cancels"] = cancels

    def _make_room(self, changes: int, sends: int, size: int) -> None:
        if self.changes + changes > MAX_CHANGES:
            raise OverflowError(f"a turn may put or delete {MAX_CHANGES} entries at most")
        if len(self.sends) + len(self.timers) + sends > MAX_SENDS:
            raise OverflowError(f"a turn may have {MAX_SENDS} sends and cancels at most")
        if self.bytes + size > MAX_BYTES:
            raise OverflowError(f"the entries and arguments of a turn may have {MAX_BYTES} bytes at most")
        self.changes, self.bytes = self.changes + changes, self.bytes + size
