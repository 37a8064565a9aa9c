"""The service of the stored documents and held keys. It has their kind, and the work that their strikes name.

`up` gives it its settings. Without `up`, its arguments are the managers, the cluster and the store. Its work blocks
while the file `stalls` is in its working folder.
"""

import os
import sys
import time
from pathlib import Path

import leasehold
import pycrdt
import uvicorn
from fastapi import FastAPI
from leasehold import Kind, LiveDocument, Turn
from leasehold.asgi import ShardMiddleware

[rooms] = KINDS = [Kind("room", initial=dict)]
app = FastAPI()


def content(doc: pycrdt.Doc) -> dict[str, str]:
    return {name: str(doc.get(name, type=pycrdt.Text)) for name in ("title", "body")}


class Editor(LiveDocument[None]):
    def __init__(self) -> None:
        self.doc = pycrdt.Doc()

    def apply(self, update: bytes) -> None:
        self.doc.apply_update(update)

    def snapshot(self) -> bytes:
        return self.doc.get_update()

    def load(self, room: Turn[dict]) -> None:
        self.doc.observe(lambda event: self.store(event.update))

    def append(self, text: str) -> dict[str, str]:
        """Returns the content from before."""
        before = content(self.doc)
        body = self.doc.get("body", type=pycrdt.Text)
        body += text
        return before


editors = rooms.live(Editor)


@rooms.method
def count(turn: Turn[dict]) -> int:
    while Path("stalls").exists():
        time.sleep(0.05)
    turn.state["count"] = turn.state.get("count", 0) + 1
    return turn.state["count"]


@app.post("/method")
async def by_method(key: str) -> int:
    return await count.call(key)


@app.post("/open")
async def in_block(key: str) -> int:
    async with rooms.open(key) as turn:
        return count.function(turn)


@app.post("/live")
async def in_instance(key: str, text: str = "!") -> dict[str, str]:
    return await editors.use(key, lambda editor: editor.append(text))


def main(managers: str | None = None, cluster: str | None = None, store: str | None = None) -> None:
    host, port = os.environ["HOST"], int(os.environ["PORT"])
    without_up = {"cluster": cluster, "store": store, "address": f"{host}:{port}"} if managers else {}
    stall_timeout = float(Path("stall_timeout").read_text())
    shards = leasehold.join(managers, kinds=KINDS, store_timeout=40, stall_timeout=stall_timeout, **without_up)
    app.add_middleware(ShardMiddleware, shards=shards)
    uvicorn.run(app, host=host, port=port, log_level="warning")


if __name__ == "__main__":
    main(*sys.argv[1:])
