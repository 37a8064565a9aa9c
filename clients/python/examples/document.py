"""Shared documents on live objects: a Yjs server for the stock client `y-websocket`. Leasehold stores their updates.
It needs fastapi, uvicorn, websockets and pycrdt. `clients/typescript/examples/document.ts` serves the same documents.

Usage: `shard-manager dev --key 'path:/documents/{key}' -- python document.py`. `POST /documents` creates a document and
names its URL, which takes sockets and `DELETE`. In a browser, connect with
`new WebsocketProvider("ws://127.0.0.1:7491/documents", key, doc)`. It checks nobody's identity.
"""

import logging
import os
import uuid
from typing import Any

import leasehold
import pycrdt
import uvicorn
from fastapi import FastAPI, Response, WebSocket
from leasehold import Connection, Turn
from leasehold.asgi import ShardMiddleware

# A client may bring a whole document in one message.
MAX_MESSAGE_BYTES = 32 * 1024 * 1024

# A message is one of these headers, followed by bytes with their length.
STATE_VECTOR = b"\0\0"
MISSING_UPDATES = b"\0\1"
UPDATE = b"\0\2"
AWARENESS = b"\1"

log = logging.getLogger("document")
documents: leasehold.Kind[dict[str, str]] = leasehold.Kind("document", initial=dict)


@documents.method
def create(document: Turn[dict[str, str]]) -> None:
    document.state.setdefault("createdAt", document.now().isoformat())


@documents.method
def remove(document: Turn[dict[str, str]]) -> None:
    document.delete()


class Editor(leasehold.LiveDocument[None]):
    def __init__(self) -> None:
        self.doc: pycrdt.Doc[Any] = pycrdt.Doc()
        # Who is here. It is never stored.
        self.awareness = pycrdt.Awareness(self.doc)
        self.awareness.set_local_state(None)
        self.awareness.observe(self.relay_awareness)
        # The connection on which each Yjs client last reported itself.
        self.clients: dict[int, Connection[None]] = {}

    def apply(self, update: bytes) -> None:
        self.doc.apply_update(update)

    def snapshot(self) -> bytes:
        return self.doc.get_update()

    def connect(self, connection: Connection[None]) -> None:
        connection.send(encode(STATE_VECTOR, self.doc.get_state()))
        connection.send(encode(AWARENESS, self.awareness.encode_awareness_update(list(self.awareness.states))))

    def message(self, connection: Connection[None], data: str | bytes) -> None:
        try:
            if isinstance(data, str):
                raise TypeError("expected bytes, not text")
            self.receive(connection, data)
        except Exception as error:
            # A refusal closes only this connection, and tells its client not to return with the same message.
            log.warning("document %s: refused a message: %r", self.key, error)
            raise leasehold.Rejected("Yjs cannot apply the message") from error

    def disconnect(self, connection: Connection[None]) -> None:
        gone = [client for client, its in self.clients.items() if its is connection]
        self.awareness.remove_awareness_states(gone, connection)

    def receive(self, connection: Connection[None], data: bytes) -> None:
        header = AWARENESS if data.startswith(AWARENESS) else data[:2]
        body = pycrdt.read_message(data[len(header) :])

        if header == STATE_VECTOR:
            connection.send(encode(MISSING_UPDATES, self.doc.get_update(body)))
        elif header == MISSING_UPDATES:
            self.edit(connection, body)
        elif header == UPDATE:
            # An edit can overtake those that it builds on, as after a break. The state vector asks for all of them.
            if not self.edit(connection, body):
                connection.send(encode(STATE_VECTOR, self.doc.get_state()))
        elif header == AWARENESS:
            self.awareness.apply_awareness_update(body, connection)
        else:
            raise ValueError(f"unknown header {header!r}")

    def edit(self, sender: Connection[None], update: bytes) -> bool:
        """Applies an update, and returns whether the document has changed.

        pycrdt sets aside what does not fit yet, and leaves that out of a snapshot. So only what it reports is stored.
        """
        changes: list[bytes] = []
        subscription = self.doc.observe(lambda event: changes.append(event.update))
        try:
            self.apply(update)
        finally:
            self.doc.unobserve(subscription)
            for change in changes:
                self.store(change)
                # The broadcast waits for the save. A change may include what was set aside, which the sender lacks.
                self.broadcast(encode(UPDATE, change), exclude=sender if change == update else None)
        return bool(changes)

    def relay_awareness(self, topic: str, event: tuple[dict[str, list[int]], Any]) -> None:
        """The sender gets its own report too, because `y-websocket` gives up a socket that is silent for 30 s."""
        if topic != "update":
            return

        change, sender = event
        present = change["added"] + change["updated"]
        for client in present:
            self.clients[client] = sender
        for client in change["removed"]:
            self.clients.pop(client, None)
        self.broadcast(encode(AWARENESS, self.awareness.encode_awareness_update(present + change["removed"])))


def encode(header: bytes, body: bytes) -> bytes:
    return header + pycrdt.write_message(body)


# Only `create` makes a document, so a tab that returns with its copy cannot revive a deleted one.
editors = documents.live(Editor, must_exist=True, max_message_bytes=MAX_MESSAGE_BYTES)
app = FastAPI()


@app.post("/documents")
async def create_document() -> Response:
    """No key is used twice. Otherwise a tab with a copy of a deleted document would merge that into the new one."""
    key = str(uuid.uuid4())
    await create.call(key)
    return Response(status_code=201, headers={"Location": f"/documents/{key}"})


@app.delete("/documents/{key}", status_code=204)
async def remove_document(key: str) -> None:
    await remove.call(key)


@app.websocket("/documents/{key}")
async def edit_document(key: str, socket: WebSocket) -> None:
    await editors.accept(key, socket, None)


if __name__ == "__main__":
    app.add_middleware(ShardMiddleware, shards=leasehold.join(service="document", kinds=[documents], strict=True))
    uvicorn.run(
        app,
        host=os.environ["HOST"],
        port=int(os.environ["PORT"]),
        log_level="warning",
        ws_ping_timeout=None,
        ws_per_message_deflate=False,
        ws_max_size=2 * MAX_MESSAGE_BYTES,
    )
