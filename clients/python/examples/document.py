"""Shared documents on live objects: a Yjs server for the stock client `y-websocket`. Leasehold stores their updates.
It needs fastapi, uvicorn, websockets and pycrdt. `clients/typescript/examples/document.ts` serves the same documents.

Usage: `shard-manager dev --key 'path:/documents/{key}' -- python document.py`. `POST /documents` creates a document and
names its URL, which takes sockets and `DELETE`. In a browser, connect with
`new WebsocketProvider("ws://127.0.0.1:7491/documents", key, doc)`. It checks nobody's identity.
"""

import os
import uuid

import leasehold
import uvicorn
from fastapi import FastAPI, Response, WebSocket
from leasehold import Turn
from leasehold.asgi import ShardMiddleware
from leasehold.yjs import YjsDocument

# A client may bring a whole document in one message.
MAX_MESSAGE_BYTES = 32 * 1024 * 1024

documents: leasehold.Kind[dict[str, str]] = leasehold.Kind("document", initial=dict)


@documents.method
def create(document: Turn[dict[str, str]]) -> None:
    document.state.setdefault("createdAt", document.now().isoformat())


@documents.method
def remove(document: Turn[dict[str, str]]) -> None:
    document.delete()


# Only `create` makes a document, so a tab that returns with its copy cannot revive a deleted one.
editors: leasehold.LiveObjects[YjsDocument[None]]
editors = documents.live(YjsDocument, must_exist=True, max_message_bytes=MAX_MESSAGE_BYTES)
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
    app.add_middleware(ShardMiddleware, shards=leasehold.join(service="document", kinds=[documents]))
    uvicorn.run(
        app,
        host=os.environ["HOST"],
        port=int(os.environ["PORT"]),
        log_level="warning",
        ws_ping_timeout=None,
        ws_per_message_deflate=False,
        ws_max_size=2 * MAX_MESSAGE_BYTES,
    )
