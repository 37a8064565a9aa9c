"""Stands between the package and the testkit's holder, so that a test can see, hold back and refuse lines."""

import itertools
import json
from collections.abc import Callable
from typing import Any

from leasehold._core.channel import Message, failure
from leasehold.testkit import TestShards

# The package's own line numbers stay below these.
_line_numbers = itertools.count(2**40)


class TappedLink:
    """Gives each line of the current membership to `handle`, which decides whether to `pass_on`."""

    def __init__(self, test: TestShards[Any], handle: Callable[[Message], None]) -> None:
        self._test = test
        self._link = test._holder.objects
        self._store = test.shards._objects.store
        self._write = self._store.channel.write

        def write(lines: bytes) -> None:
            for line in lines.splitlines():
                test._member.loop.call_soon(handle, json.loads(line), context=self._link._context)

        self._store.channel.write = write

    def pass_on(self, line: Message) -> None:
        if self._store.channel.write is not None:
            self._write(json.dumps(line).encode() + b"\n")

    def refuse(self, line: Message, code: str, message: str) -> None:
        self._store.receive(failure(code, message) | {"to": line["line"]})

    def ask(self, request: Message) -> Message:
        """Makes a request that the package does not see, and returns its answer."""
        number = next(_line_numbers)
        self._link.request(lines=json.dumps(request | {"line": number}) + "\n")

        unread = self._link.cluster.unread
        [answer] = [line for line in unread if line.get("to") == number]
        unread.remove(answer)
        assert answer["type"] != "error", answer
        return answer

    def row(self, kind: str, key: str) -> Message | None:
        """The version, the state and the alarm of an object whose shard is assigned."""
        answer = self.ask({"type": "load"} | self._owned(kind, key))
        row = {name: answer[name] for name in ("version", "json", "bytes", "alarm") if name in answer}
        return row if row["version"] else None

    def state(self, kind: str, key: str) -> Any:
        """The stored state of any object, or `None`."""
        answer = self.ask({"type": "read", "kind": kind, "key": key, "timeout_ms": 1000})
        return json.loads(answer.get("json", "null"))

    def put(self, kind: str, key: str, text: str, **fields: object) -> None:
        """Stores a state behind the package's back."""
        row = self.row(kind, key) or {"version": 0}
        self.ask({"type": "commit", "version": row["version"], "json": text} | self._owned(kind, key) | fields)

    def _owned(self, kind: str, key: str) -> Message:
        assignment = self._test._last[self._test.shards.shard_of(key)]
        return {"kind": kind, "key": key, "epoch": assignment.epoch}
