"""Answers the lines `read`, `page` and `follow`. Each waits for its shard, and a long poll also for a change."""

import asyncio
import re
from dataclasses import dataclass

from .._core.channel import Message, failure
from .._objects.caller.requests import LONG_POLL_S
from .outputs import Outputs
from .runner import Runner, not_served
from .tables import FOLLOW_PAGE, Life, Tables, name_in

# A cursor has an entry's number and the id of its object's `Life`. The real holder uses the third part to notice that
# the database has gone back.
CURSOR = re.compile(r"(\d{1,19})-([0-9a-f]{1,16})-[0-9a-f]{1,16}")


@dataclass(eq=False)
class Read:
    line: Message
    timer: asyncio.TimerHandle
    # The row in which the read last found nothing new. It is not set for an output, which changes without its row.
    row: Message | None = None


class Reads:
    """The open reads of one membership."""

    def __init__(self, tables: Tables, outputs: Outputs, runner: Runner) -> None:
        self._tables = tables
        self._outputs = outputs
        self._runner = runner
        self._open: dict[int, Read] = {}

    def receive(self, line: Message) -> None:
        wait = LONG_POLL_S if line.get("wait") or "seen" in line else line["timeout_ms"] / 1000
        read = self._open[line["line"]] = Read(line, self._runner.loop.call_later(wait, self._time_out, line))
        self._try(read)

    def abandon(self, number: int) -> None:
        if read := self._open.pop(number, None):
            read.timer.cancel()

    def answer_waiting(self) -> None:
        for read in list(self._open.values()):
            self._try(read)

    def close(self) -> None:
        for number in list(self._open):
            self.abandon(number)

    def _try(self, read: Read) -> None:
        line = read.line
        row = self._tables.rows.get(name_in(read.line))
        has_same_row = row is not None and row is read.row
        if has_same_row or not self._runner.held(line["key"]):
            return

        answer = self._answer(line)
        read.row = None if "output" in line else row
        has_seen_state = "seen" in line and line["seen"] == answer["tag"]
        has_no_entries = line.get("wait") and line["cursor"] == answer.get("cursor")
        if not has_seen_state and not has_no_entries:
            self._reply(line, answer)

    def _time_out(self, line: Message) -> None:
        is_served = self._runner.held(line["key"])
        self._reply(line, self._answer(line) if is_served else failure("UNREACHABLE", not_served(line)))

    def _reply(self, line: Message, answer: Message) -> None:
        self.abandon(line["line"])
        self._runner.reply(line, answer)

    def _answer(self, line: Message) -> Message:
        if line["type"] == "page":
            return {"type": "entries", "entries": self._tables.entries(line)}
        if line["type"] == "follow":
            return self._outputs.appended(line) if "output" in line else self._appended(line)
        row = self._tables.row(name_in(line))
        state: Message = {field: row[field] for field in ("json", "bytes") if field in row}
        return {"type": "state", "tag": str(hash(tuple(state.items()))), **state}

    def _appended(self, line: Message) -> Message:
        """Answers the line `follow` for a log."""
        life = self._tables.life(name_in(line))
        of = {name: line[name] for name in ("kind", "key", "log")}
        seen = life.logs.get(line["log"], 0)
        last = line.get("last")

        if line.get("cursor") is not None:
            if (cursor := CURSOR.fullmatch(line["cursor"])) is None:
                return failure("INVALID_FIELD", "after: expected a cursor that `follow` has given")
            seen = after = int(cursor[1])
            if loss := _loss(seen, int(cursor[2], 16), life, line["log"]):
                code, why = loss
                return failure(code, f"{line['kind']} {line['key']!r}, log {line['log']}: {why}")
        elif last is None:
            after = 0
        else:
            tail = self._tables.entries(of | {"limit": last, "reverse": True, "keys_only": True})
            after = tail[-1][0] - 1 if tail else seen

        found = self._tables.entries(of | {"after": after, "limit": FOLLOW_PAGE})
        entries = [[_cursor(number, life), number, text] for number, text in found]
        return {"type": "appended", "cursor": entries[-1][0] if entries else _cursor(seen, life), "entries": entries}


def _cursor(number: int, life: Life) -> str:
    return f"{number}-{life.id:x}-0"


def _loss(number: int, life_id: int, life: Life, log: str) -> tuple[str, str] | None:
    """The error's code and message if a follower cannot go on from its cursor, and else `None`."""
    last = life.logs.get(log, 0)
    entries = life.entries.get(("log", log), {})
    if life_id not in (0, life.id):
        return "OBJECT_DELETED", "the object was deleted"
    if number > last:
        return "LOG_REWOUND", "the database has gone back, and lost the cursor's entry"
    if number < last and number not in entries and number + 1 not in entries:
        return "LOG_TRIMMED", "the entries after the cursor were removed"
    return None
