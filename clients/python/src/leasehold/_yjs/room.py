"""Serves one document to `y-websocket`. It takes only what fits, and stores each change before anybody hears of it."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from .._objects.errors import Rejected
from .._objects.live.connection import Connection
from .._objects.live.model import LiveDocument
from .history import History
from .large import on_thread_if_large
from .presence import Presence
from .protocol import Header, read_message, write_message
from .update import Update, read_checked, read_state_vector, write_update
from .view import View

READ_ONLY = "you may not change this document"

Permission = Callable[[Any], bool | Awaitable[bool]]


@dataclass(slots=True)
class Peer:
    # Whether it has yet to answer our state vector. That answer has all that it sends before.
    owes_updates: bool = True
    # A client reports itself before it answers anything. Later reports may be about others.
    may_greet: bool = True


class Room:
    def __init__(self, live: LiveDocument[Any]) -> None:
        self.history = History()
        self.view = View(self.history)
        self._live = live
        self._presence = Presence(live)
        self._peers: dict[Connection[Any], Peer] = {}
        live.on_end(self.view.drop)

    async def connect(self, connection: Connection[Any], may_read: Permission) -> None:
        if not await _is_allowed(may_read, connection):
            raise Rejected("you may not read this document")

        self._peers[connection] = Peer()
        connection.send(write_message(Header.STATE_VECTOR, self.history.state_vector()))
        self._presence.send_all(connection)

    def disconnect(self, connection: Connection[Any]) -> None:
        del self._peers[connection]
        self._presence.disconnect(connection)

    async def receive(self, connection: Connection[Any], data: str | bytes, may_write: Permission) -> None:
        peer = self._peers[connection]
        with refusing_malformed("the message"):
            header, body = read_message(data)
            if header not in (Header.UPDATE, Header.MISSING_UPDATES):
                self._answer(connection, header, body)
                return
            update = await on_thread_if_large(read_checked, body)

        is_answer = header is Header.MISSING_UPDATES
        if is_answer:
            peer.owes_updates = False
            peer.may_greet = False
            if self.history.fit(update).change.is_empty:
                return

        if await _is_allowed(may_write, connection):
            self._edit(connection, update, is_answer=is_answer)
        else:
            self._refuse_edit(connection, update)

    def _answer(self, connection: Connection[Any], header: Header, body: bytes) -> None:
        if header is Header.STATE_VECTOR:
            connection.send(write_message(Header.MISSING_UPDATES, self.history.encode(read_state_vector(body))))
        elif header is Header.PRESENCE:
            peer = self._peers[connection]
            self._presence.receive(connection, body, is_greeting=peer.may_greet)
            peer.may_greet = False
        else:
            self._presence.send_all(connection)

    def _edit(self, sender: Connection[Any], update: Update, *, is_answer: bool) -> None:
        fit = self.history.fit(update)
        # What does not fit of an answer has been set aside by its sender too, who does not show it.
        if fit.is_whole or is_answer:
            self._add(fit.change, sender)
            return

        # An edit can overtake those that it builds on, as after a break. The state vector asks for all of them.
        peer = self._peers[sender]
        if not peer.owes_updates:
            peer.owes_updates = True
            sender.send(write_message(Header.STATE_VECTOR, self.history.state_vector()))

    def _refuse_edit(self, reader: Connection[Any], update: Update) -> None:
        change = self.history.fit(update).change
        if change.structs:
            raise Rejected(READ_ONLY)
        # Yjs deletes needless formatting and replaced values by itself, so a deletion does not cost the connection.
        if change.deletes:
            reader.send(write_message(Header.DENIED, READ_ONLY.encode()))

    def add_own_edit(self, edit: bytes) -> None:
        """Takes an edit that the application has made in the view."""
        try:
            self.add_import(read_checked(edit))
        except (Rejected, ValueError) as error:
            raise ValueError("the edit is dropped: an index is inside a character; pycrdt counts UTF-8 bytes") from error

    def add_import(self, update: Update) -> None:
        fit = self.history.fit(update)
        if not fit.is_whole:
            message = "the update builds on others that the document lacks; import those first"
            raise Rejected(message, code="INCOMPLETE_UPDATE")
        self._add(fit.change, None)

    def _add(self, change: Update, sender: Connection[Any] | None) -> None:
        if change.is_empty:
            return

        self.history.add(change)
        self._live.store(self._publish(change, sender))

        stored_before = self.history.add_waiting()
        if not stored_before.is_empty:
            self._publish(stored_before, None)

    def _publish(self, change: Update, sender: Connection[Any] | None) -> bytes:
        """The broadcast waits until what this step stores is committed."""
        update = write_update(change)
        self.view.note(update)
        self._live.broadcast(write_message(Header.UPDATE, update), exclude=sender)
        return update


async def _is_allowed(permission: Permission, connection: Connection[Any]) -> bool:
    answer = permission(connection.value)
    return bool(await answer if inspect.isawaitable(answer) else answer)


@contextmanager
def refusing_malformed(subject: str) -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        message = f"{subject} is not valid in Yjs's encoding V1, so it is damaged or in V2: {error}"
        raise Rejected(message, code="INVALID_UPDATE") from error
