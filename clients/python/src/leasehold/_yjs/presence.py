"""Who is in a document, by Yjs's protocol of awareness. It is never stored.

Each client reports its state with a clock, and ignores a report about another unless its clock is higher than the last.
So after a break, a client and the others would ignore each other's unchanged reports. But a client that is told that it
has left raises its clock, and reports again. That is a *nudge*.

Stock clients also send back all that they hear. So a client belongs to one connection, and only that one changes it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from .._objects.live.connection import Connection
from .._objects.live.model import Live
from .binary import Reader, parse_json, write_number, write_sized
from .protocol import Header, write_message

GONE = b"null"
MAX_STATE_BYTES = 1024 * 1024
MAX_CLIENTS_OF_CONNECTION = 100
# A client that has left is remembered until so many others have.
MAX_DEPARTED = 1000


@dataclass(frozen=True, slots=True)
class Report:
    client: int
    clock: int
    # JSON.
    state: bytes

    def as_gone(self) -> Report:
        return Report(self.client, self.clock, GONE)


@dataclass(frozen=True, slots=True)
class Member:
    report: Report
    connection: Connection[Any]


class Presence:
    def __init__(self, live: Live[Any]) -> None:
        self._live = live
        self._members: dict[int, Member] = {}
        self._clients_of: dict[Connection[Any], set[int]] = {}
        # The last clock of each client that has left, the oldest first.
        self._departed: dict[int, int] = {}

    def send_all(self, connection: Connection[Any]) -> None:
        connection.send(_write(it.report for it in self._members.values()))

    def receive(self, connection: Connection[Any], body: bytes, *, is_greeting: bool) -> None:
        """A *greeting* is the report about itself with which a client begins a connection. Raises `ValueError`."""
        for report in _read(body):
            if is_greeting and report.state != GONE:
                self._greet(connection, report)
            elif self._is_news(connection, report):
                self._accept(connection, report)

    def disconnect(self, connection: Connection[Any]) -> None:
        for client in list(self._clients_of.get(connection, ())):
            self._accept(connection, self._members[client].report.as_gone())
        self._clients_of.pop(connection, None)

    def _greet(self, connection: Connection[Any], report: Report) -> None:
        # A client that was at an earlier instance only needs its own nudge, because the others have had theirs since.
        has_returned = report.client in self._members or report.client in self._departed
        self._accept(connection, report)

        for member in self._members.values() if has_returned else [self._members[report.client]]:
            member.connection.send(_write([member.report.as_gone()]))

    def _is_news(self, connection: Connection[Any], report: Report) -> bool:
        member = self._members.get(report.client)
        if member is None:
            return report.state != GONE and report.clock > self._departed.get(report.client, -1)
        if member.connection is not connection:
            return False
        return report.clock > member.report.clock or report == member.report.as_gone()

    def _accept(self, connection: Connection[Any], report: Report) -> None:
        client = report.client
        clients = self._clients_of.setdefault(connection, set())
        if len(report.state) > MAX_STATE_BYTES:
            raise ValueError(f"a state of presence may have {MAX_STATE_BYTES} bytes")
        if client not in clients and len(clients) == MAX_CLIENTS_OF_CONNECTION:
            raise ValueError(f"a connection may report {MAX_CLIENTS_OF_CONNECTION} clients")
        parse_json(report.state.decode())

        if (former := self._members.pop(client, None)) is not None:
            self._clients_of[former.connection].remove(client)
        self._departed.pop(client, None)

        if report.state == GONE:
            self._note_departure(report)
        else:
            self._members[client] = Member(report, connection)
            clients.add(client)

        # The sender gets its own report too, because `y-websocket` gives up a socket that is silent for 30 s.
        self._live.broadcast(_write([report]))

    def _note_departure(self, report: Report) -> None:
        self._departed[report.client] = report.clock
        if len(self._departed) > MAX_DEPARTED:
            del self._departed[next(iter(self._departed))]


def _read(body: bytes) -> list[Report]:
    reader = Reader(body)
    return [Report(reader.number(), reader.number(), reader.sized()) for _ in range(reader.number())]


def _write(reports: Iterable[Report]) -> bytes:
    listed = list(reports)
    out = bytearray()
    write_number(out, len(listed))
    for report in listed:
        write_number(out, report.client)
        write_number(out, report.clock)
        write_sized(out, report.state)
    return write_message(Header.PRESENCE, bytes(out))
