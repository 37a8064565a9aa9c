"""The output of a task, as any process reads it.

An output is followed like a log. An entry with a number from 1 is an item that the task has emitted, and an entry with
the number 0 is a restart or the end.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field, fields
from typing import Generic, Literal, TypeAlias, TypeVar

from ..._core.channel import Message
from ..definitions.definition import check_key
from ..definitions.task import TaskFailure
from ..errors import ObjectError
from ..owner.turn import MAX_TIMER_NAME_BYTES
from ..ranges import MAX_NUMBER
from ..values.json import from_json
from .feeds import Reader, Source

V = TypeVar("V")

TASK_ID = re.compile(r"[1-9][0-9]{0,18}")


@dataclass(frozen=True)
class OutputItem(Generic[V]):
    """A value that the task has emitted."""

    cursor: str
    """Give it as `after` to go on from here."""
    value: V
    """The readers in one process share it, so they must not change it."""
    type: Literal["item"] = field(default="item", init=False)
    """Tells the events apart."""


@dataclass(frozen=True)
class OutputRestart:
    """Another attempt has begun. Discard the items so far."""

    cursor: str
    """Give it as `after` to go on from here."""
    attempt: int
    """The number of the new attempt."""
    type: Literal["restart"] = field(default="restart", init=False)
    """Tells the events apart."""


@dataclass(frozen=True)
class OutputEnd:
    """The task has ended. This is the last event."""

    cursor: str
    """A reader that goes on from here gets the end again."""
    status: Literal["succeeded", "failed", "cancelled"]
    """A task that was replaced or dropped counts as cancelled."""
    failure: TaskFailure | None
    """Why it has failed, if it has. The message may not be fit for your users."""
    type: Literal["end"] = field(default="end", init=False)
    """Tells the events apart."""


OutputEvent: TypeAlias = OutputItem[V] | OutputRestart | OutputEnd
"""What the reader of an output gets."""


class OutputReader(Reader[OutputEvent[V]]):
    """What `TaskWithOutput.output` returns: an asynchronous generator of events.

    You may `await` it before you iterate, which returns the same generator. Awaiting makes the first read, so a missing
    output or a bad cursor raises an error before you have begun a response. It does not wait for an item.
    """


class OutputSource(Source):
    # Readers cannot share their first read, because a newer task may have taken the name since the earlier read began.
    shares_first_read = False

    def feed_name(self) -> tuple[object, ...]:
        return *super().feed_name(), *self.line["output"].items()

    def decode(self, cursor: str, number: int, text: str) -> OutputEvent[object]:
        if number != 0:
            return OutputItem(cursor, self.named.decode(number, text))

        event = from_json(text)
        if event["type"] == "restart":
            return OutputRestart(cursor, event["attempt"])

        failed = event.get("failure")
        failure = TaskFailure(*(failed.get(it.name) for it in fields(TaskFailure))) if failed else None
        return OutputEnd(cursor, event["status"], failure)

    def ends_with(self, entry: object) -> bool:
        return isinstance(entry, OutputEnd)


def output_field(name: str | None, task_id: str | None) -> Message:
    """The field `output` of a `follow` line, which says which task is meant. Raises `ObjectError`."""
    if (name is None) == (task_id is None):
        raise ObjectError("INVALID_FIELD", "output takes either name or id")
    if name is not None:
        check_key("name", name, MAX_TIMER_NAME_BYTES)
        return {"name": name}
    if not isinstance(task_id, str) or not TASK_ID.fullmatch(task_id) or int(task_id) > MAX_NUMBER:
        raise ObjectError("INVALID_FIELD", f"id must be a text that start has returned, not {task_id!r:.64}")
    return {"id": task_id}
