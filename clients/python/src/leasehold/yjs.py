"""Shared documents for Yjs's stock client `y-websocket`. It needs pycrdt: install `leasehold[yjs]`.

    notes = leasehold.Kind("note", initial=dict)
    editors = notes.live(leasehold.yjs.YjsDocument)

Whatever a client has heard, and each import that has returned, is what a newcomer gets.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import AbstractContextManager
from functools import cached_property
from typing import Any, TypeVar

import pycrdt

from ._objects.definitions.kind import Kind
from ._objects.errors import Rejected
from ._objects.live.connection import Connection
from ._objects.live.handle import LiveObjects
from ._objects.live.model import LiveDocument
from ._objects.updates.format import MAX_UPDATE_BYTES
from ._yjs.history import History
from ._yjs.large import on_thread_if_large
from ._yjs.room import Room, refusing_malformed
from ._yjs.update import read_checked

__all__ = ["YjsDocument", "export_document", "import_update"]

V = TypeVar("V")


class YjsDocument(LiveDocument[V]):
    """A Yjs document with presence. `V` is what the route gives to `accept`, such as the user.

    Give it to `Kind.live` as it is, or extend it with `may_read`, `may_write`, `load`, `save`, `reload` and `event`.
    """

    @cached_property
    def _yjs_room(self) -> Room:
        # A subclass's `__init__` need not call ours.
        return Room(self)

    def may_read(self, user: V, /) -> bool | Awaitable[bool]:
        """Whether `user` may connect. If not, the socket is closed with 4403. It may be `async`. Default: all may."""
        return True

    def may_write(self, user: V, /) -> bool | Awaitable[bool]:
        """Whether `user` may change the document. It is asked for each edit, and may be `async`. Default: all may.

        If not, an insertion closes the socket with 4403. A deletion is dropped, and answered with "permission denied".
        """
        return True

    def open(self) -> AbstractContextManager[pycrdt.Doc[Any]]:
        """Gives the document, for a `with` block. The block's edits are stored and sent to the clients.

        Keep neither the document nor its parts beyond the block. pycrdt counts a text in UTF-8 bytes, and an edit at an
        index inside a character may raise.

        The document is a copy, in which a `BigInt` is a float, an XML hook is a map, and half of an emoji in an
        attribute is U+FFFD. Clients, snapshots and exports get the original bytes.
        """
        room = self._yjs_room
        return room.view.open(room.add_own_edit)

    def event(self, event: object, /) -> None:
        """A turn has published `event`. By default nothing is sent, because `y-websocket` cannot read it."""

    def apply(self, update: bytes, /) -> None:
        """Takes a stored update during the load. Use `import_update` for a new one."""
        self._yjs_room.history.restore(update)

    async def _apply_stored(self, update: bytes) -> None:
        await on_thread_if_large(self._yjs_room.history.restore, update)

    def snapshot(self) -> bytes:
        """Gives the whole document as one update."""
        return self._yjs_room.history.encode()

    def is_complete(self) -> bool:
        """Whether no stored update waits for another."""
        return self._yjs_room.history.is_complete

    async def connect(self, connection: Connection[V], /) -> None:
        """Asks `may_read`, and begins to sync. If you override it, await this one."""
        await self._yjs_room.connect(connection, self.may_read)

    async def message(self, connection: Connection[V], data: str | bytes, /) -> None:
        """Handles a message of `y-websocket`. A malformed one closes the socket with 4403."""
        await self._yjs_room.receive(connection, data, self.may_write)

    def disconnect(self, connection: Connection[V], /) -> None:
        """Tells the others who has left. If you override it, call this one."""
        self._yjs_room.disconnect(connection)


async def import_update(editors: LiveObjects[YjsDocument[Any]], key: str, update: bytes) -> None:
    """Adds an update or a whole document, and returns once it is stored. Repeating it changes nothing.

    A `Rejected` means that nothing has changed. Its code is `INVALID_UPDATE`, `INCOMPLETE_UPDATE` or `TOO_LARGE`. For
    other errors, see `LiveObjects.use`.

    With `must_exist`, create the object first. If your `save` raises, each attempt gets `OutcomeUnknown`, and the log
    has the error. Convert an update in the encoding V2 with `Y.convertUpdateFormatV2ToV1`.

    Args:
        editors: What `Kind.live` has returned.
        key: The document's key. Behind a gateway, it must be the key that the request was routed by.
        update: Up to 64 MiB in the encoding V1, as `Y.encodeStateAsUpdate` gives it.
    """
    if len(update) > MAX_UPDATE_BYTES:
        raise Rejected(f"the update has {len(update)} bytes, and may have {MAX_UPDATE_BYTES}", code="TOO_LARGE")
    with refusing_malformed("the update"):
        checked = await on_thread_if_large(read_checked, bytes(update))

    await editors.use(key, lambda document: document._yjs_room.add_import(checked))


async def export_document(kind: Kind[Any], key: str) -> bytes:
    """Gives the stored document as one update, from any process. An unknown key has an empty one.

    Args:
        kind: The kind whose live objects are Yjs documents.
        key: The document's key.
    """
    updates = [update async for update in kind.at(key).updates()]
    return await asyncio.to_thread(_merge, updates)


def _merge(updates: list[bytes]) -> bytes:
    history = History()
    for update in updates:
        history.restore(update)
    return history.encode()
