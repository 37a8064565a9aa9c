"""The outputs of the testkit's tasks. Each item is stored as soon as it arrives."""

import itertools
import json
import re
from dataclasses import dataclass, field

from .._core.channel import Message, failure
from .tables import FOLLOW_PAGE, Name, Tables, name_in

# A cursor has three parts: how many events the reader has received, `ObjectOutputs.life`, and the task's id.
CURSOR = re.compile(r"([0-9]{1,18})-([0-9]{1,18})-task([0-9]{1,19})")


@dataclass
class Output:
    # The name of the task's definition.
    definition: str
    keep_ms: int
    # For each event: whether it is an item, and its JSON text.
    events: list[tuple[bool, str]] = field(default_factory=list)
    # How many events came before the latest attempt's first item.
    start: int = 0
    # When the output is removed. This is set when the task ends.
    expires: int | None = None

    def add(self, items: list[str]) -> None:
        self.events += ((True, it) for it in items)

    def restart(self, attempt: int) -> None:
        self.events.append((False, json.dumps({"type": "restart", "attempt": attempt})))
        self.start = len(self.events)

    def end(self, unix_ms: int, status: str, failed: Message | None = None) -> None:
        self.events.append((False, json.dumps({"type": "end", "status": status, "failure": failed})))
        self.expires = unix_ms + self.keep_ms


@dataclass
class ObjectOutputs:
    # A number that changes when the object is deleted and made anew.
    life: int = 0
    by_id: dict[str, Output] = field(default_factory=dict)
    id_by_name: dict[str, str] = field(default_factory=dict)


class Outputs:
    """The outputs of all objects. They outlive memberships."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._lives = itertools.count(1)
        self._objects: dict[Name, ObjectOutputs] = {}

    def commit(self, commit: Message) -> dict[str, Output]:
        """Applies a commit, and returns its new outputs by the ids of their tasks."""
        if commit.get("delete"):
            self._objects.pop(name_in(commit), None)

        new = {}
        started = {send.get("id") for send in commit.get("sends", ())}
        for declared in commit.get("outputs", ()):
            outputs = self._objects.setdefault(name_in(commit), ObjectOutputs(next(self._lives)))
            task_id = declared["id"]
            new[task_id] = outputs.by_id[task_id] = Output(declared["task"], declared["keep_ms"])
            if "name" in declared:
                outputs.id_by_name[declared["name"]] = task_id
            if task_id not in started:
                new[task_id].end(self._tables.unix_ms, "cancelled")
        return new

    def appended(self, line: Message) -> Message:
        """Answers the line `follow`."""
        outputs = self._objects.get(name_in(line), ObjectOutputs())
        wanted = line["output"]
        owner = f"{line['kind']} {line['key']!r}"
        not_found = failure("NOT_FOUND", f"{owner} has no such output")

        if line.get("cursor") is None:
            task_id = wanted.get("id") or outputs.id_by_name.get(wanted["name"], "")
            output = self._kept(outputs, task_id)
            if output is None or output.definition != line["task"]:
                return not_found
            return _page(output, output.start, outputs.life, task_id)

        cursor = CURSOR.fullmatch(line["cursor"])
        if cursor is None or wanted.get("id", cursor[3]) != cursor[3]:
            return failure("INVALID_FIELD", "after: expected a cursor of this task's output")
        seen = int(cursor[1])
        life = int(cursor[2])
        task_id = cursor[3]

        if life != outputs.life:
            return failure("OBJECT_DELETED", f"{owner} was deleted")
        if (output := self._kept(outputs, task_id)) is None:
            return failure("LOG_TRIMMED", f"{owner}: the output has expired")
        if output.definition != line["task"]:
            return not_found
        if seen > len(output.events):
            return failure("LOG_REWOUND", f"{owner}: the database has gone back, and lost the cursor's item")
        return _page(output, seen, life, task_id)

    def _kept(self, outputs: ObjectOutputs, task_id: str) -> Output | None:
        output = outputs.by_id.get(task_id)
        return output if output and (output.expires is None or self._tables.unix_ms < output.expires) else None


def _page(output: Output, seen: int, life: int, task_id: str) -> Message:
    if output.expires is not None:
        seen = min(seen, len(output.events) - 1)  # A reader that has had the end gets it again.
    events = output.events[seen : seen + FOLLOW_PAGE]
    rest = f"-{life}-task{task_id}"
    entries = [[f"{at}{rest}", at if is_item else 0, text] for at, (is_item, text) in enumerate(events, seen + 1)]
    return {"type": "appended", "cursor": f"{seen + len(events)}{rest}", "entries": entries}
