"""Stands between the package and the testkit's holder, so that a test can see, hold back and refuse lines."""

import itertools
import json
from collections.abc import Callable
from typing import Any

from leasehold._core.channel import Message, failure
from leasehold.testkit import TestShards

# The package's own line numbers stay below these.
_line_numbers = itertools.count(2**40)
MAX_WAIT_MS = 200


class TappedLink:
    """Gives each line of the current membership to `handle`, which decides whether to `pass_on`."""

    def __init__(self, test: TestShards[Any], handle: Callable[[Message], None]) -> None:
        self._test = test
        self._link = test._holder.objects
        self._store = test.shards._objects.store
        self._write = self._store.channel.write

        def write(lines: bytes) -> None:
            for line in lines.splitlines():
                handle(json.loads(line))

        self._store.channel.write = write

    def pass_on(self, line: Message) -> None:
        if self._store.channel.write is not None:
            self._write(json.dumps(line).encode() + b"\n")

    def refuse(self, line: Message, code: str, message: str) -> None:
        self._link.cluster.unread.append(failure(code, message) | {"to": line["line"]})
        self._link.request()

    def watch_answers(self, watcher: Callable[[Message], None]) -> None:
        """Shows `watcher` each of the holder's lines, just before the package reads it."""
        receive = self._store.receive

        def watched(line: Message) -> None:
            watcher(line)
            receive(line)

        vars(self._store)["receive"] = watched

    def ask(self, request: Message) -> Message:
        """Makes a request that the package does not see, and returns its answer."""
        number = next(_line_numbers)
        self._link.request(lines=json.dumps(request | {"line": number}) + "\n")

        # The holder may pause briefly between two batches, so its time is moved on until it answers.
        cluster = self._link.cluster
        for _ in range(MAX_WAIT_MS):
            if any(line.get("to") == number for line in cluster.unread):
                break
            cluster._opened_at -= 0.001
            self._link.request()

        [answer] = [line for line in cluster.unread if line.get("to") == number]
        cluster.unread.remove(answer)
        assert answer["type"] != "error", answer
        return answer

    def row(self, kind: str, key: str) -> Message | None:
        """The version, the state and the alarm of an object whose shard is assigned."""
        answer = self.ask({"type": "load"} | self._owned(kind, key))
        row = {name: answer[name] for name in ("version", "json", "bytes", "alarm") if name in answer}
        return row if row["version"] else None

    def put(self, kind: str, key: str, text: str, **fields: object) -> None:
        """Stores a state behind the package's back."""
        row = self.row(kind, key) or {"version": 0}
        self.ask({"type": "commit", "version": row["version"], "json": text} | self._owned(kind, key) | fields)

    def _owned(self, kind: str, key: str) -> Message:
        assignment = self._test._last[self._test.shards.shard_of(key)]
        return {"kind": kind, "key": key, "epoch": assignment.epoch}
