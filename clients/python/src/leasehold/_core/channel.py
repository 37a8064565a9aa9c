"""Numbers the lines to the holder, and matches requests with their answers.

A line is one message of the holder's protocol: a JSON object on a line of text. An answer names its request's line
number in the field `to`. docs/internals/holder.md describes the protocol.
"""

import asyncio
import itertools
import json
from collections.abc import Callable, Iterator
from typing import Any

Message = dict[str, Any]

# How long the holder may take to answer a request that it can answer at once.
ASK_TIMEOUT_S = 1.0
MAX_OPEN_REQUESTS = 65_536


class ShardNumbers:
    """A map from shards to numbers.

    The process sends nearly the same map to the holder again and again. So each item is kept as JSON text, and is
    encoded only when it changes.
    """

    def __init__(self) -> None:
        self._fields: dict[int, str] = {}

    def __setitem__(self, shard: int, number: int) -> None:
        self._fields[shard] = f'"{shard}":{number:d}'

    def discard(self, shard: int) -> None:
        self._fields.pop(shard, None)

    def __iter__(self) -> Iterator[int]:
        return iter(self._fields)

    def __len__(self) -> int:
        return len(self._fields)

    def as_json(self) -> str:
        return "{" + ",".join(self._fields.values()) + "}"


def encode(message: Message) -> bytes:
    """Encodes `message` as one line for the holder. The text of a `ShardNumbers` is spliced in as it is."""
    plain = {name: value for name, value in message.items() if not isinstance(value, ShardNumbers)}
    rest = "".join(f',"{name}":{value.as_json()}' for name, value in message.items() if name not in plain)
    start = json.dumps(plain, separators=(",", ":")).removesuffix("}")
    return (start + rest + "}\n").encode()


def failure(code: str, message: str) -> Message:
    """An error in the form in which the holder sends one."""
    return {"type": "error", "code": code, "message": message}


class Channel:
    """The open requests to the holder. A channel outlives connections, since line numbers must keep rising."""

    def __init__(self) -> None:
        # Writes to the current connection. It is `None` while there is no connection.
        self.write: Callable[[Message], None] | None = None
        self._lines = itertools.count(1)
        self._open: dict[int, asyncio.Future[Message]] = {}

    def send(self, message: Message) -> int:
        """Sends `message` if there is a connection, and returns its line number."""
        line = next(self._lines)
        if self.write is not None:
            self.write({**message, "line": line})
        return line

    def ask(self, request: Message, timeout: float | None = ASK_TIMEOUT_S) -> tuple[int, asyncio.Future[Message]]:
        """Sends `request`, and returns its line number and a future for its answer.

        The future never raises: every failure arrives as an answer of the type `error`.
        """
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[Message] = loop.create_future()

        if self.write is None:
            answer.set_result(failure("SHARDING_NOT_READY", "this process has no connection to its holder"))
        elif len(self._open) >= MAX_OPEN_REQUESTS:
            answer.set_result(failure("OVERLOADED", f"{MAX_OPEN_REQUESTS} requests wait for the holder already"))
        if answer.done():
            return next(self._lines), answer

        line = self.send(request)
        self._open[line] = answer
        answer.add_done_callback(lambda _: self._open.pop(line))

        if timeout is not None:
            late = failure("SHARDING_NOT_READY", f"the holder did not answer within {timeout:g} s")
            timer = loop.call_later(timeout, self.answer, line, late)
            answer.add_done_callback(lambda _: timer.cancel())
        return line, answer

    def answer(self, line: int, message: Message) -> None:
        """Completes the request `line`, if it still waits."""
        waiting = self._open.get(line)
        if waiting is not None and not waiting.done():
            waiting.set_result(message)

    def disconnect(self) -> None:
        self.write = None
        for line in self._open:
            self.answer(line, failure("SHARDING_NOT_READY", "the connection to the holder broke"))
