"""Yjs documents under `up`. The user `stranger` may not read, and `reader` may not write. `save` copies the text.

/notes/KEY?user=NAME   the socket
POST …/import          imports the body. A refusal is a 422 with its code.
GET …/export           the document as one update
POST …/store           stores the body as it is, as the general API would
POST …/append          the application appends the body to the text
POST …/publish         a turn publishes an event
GET …/saved            the text that `save` has seen last
GET …/live             whether the key has an instance
"""

import asyncio
import os

import leasehold
import pycrdt
import uvicorn
from fastapi import FastAPI, Request, Response, WebSocket
from leasehold.asgi import ShardMiddleware
from leasehold.yjs import YjsDocument, export_document, import_update

notes = leasehold.Kind("note", initial=str)
live_keys = set()


class Editor(YjsDocument):
    def load(self, note):
        live_keys.add(self.key)
        self.on_end(lambda: live_keys.remove(self.key))

    def save(self, note):
        with self.open() as doc:
            note.state = str(doc.get("text", type=pycrdt.Text))

    async def may_read(self, user):
        await asyncio.sleep(0.001)
        return user != "stranger"

    def may_write(self, user):
        return user != "reader"

    def append(self, words):
        with self.open() as doc:
            text = doc.get("text", type=pycrdt.Text)
            text += words


editors = notes.live(Editor, idle=0.05)
app = FastAPI()


@app.websocket("/notes/{key}")
async def edit(key: str, socket: WebSocket, user: str):
    await editors.accept(key, socket, user)


@app.post("/notes/{key}/{action}")
async def change(key: str, action: str, request: Request):
    body = await request.body()
    if action == "import":
        await import_update(editors, key, body)
    elif action == "store":
        await editors.use(key, lambda editor: editor.store(body))
    elif action == "publish":
        async with notes.open(key) as note:
            note.publish({"a": 1})
    else:
        await editors.use(key, lambda editor: editor.append(body.decode()))


@app.get("/notes/{key}/{action}")
async def read(key: str, action: str):
    if action == "export":
        return Response(await export_document(notes, key))
    return await notes.at(key).read() if action == "saved" else key in live_keys


app.add_middleware(ShardMiddleware, shards=leasehold.join(kinds=[notes]))
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")
