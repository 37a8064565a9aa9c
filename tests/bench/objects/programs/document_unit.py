"""The kind of the example `document`, under `up`.

POST /edit/KEY   applies lists of updates in base64, and waits after each list until it is stored
POST /copy/KEY   makes a document from entries, without an instance
GET /load/KEY    the milliseconds until it has an instance, and the length of its text
"""

import base64
import os
import runpy
import time
from functools import partial
from pathlib import Path
from typing import Any

import leasehold
import pycrdt
import uvicorn
from fastapi import Request
from leasehold._yjs.update import read_checked
from leasehold.asgi import ShardMiddleware
from serving import app

example = runpy.run_path(str(Path(__file__).resolve().parents[4] / "clients/python/examples/document.py"))
documents = example["documents"]
editors = example["editors"]
create = example["create"]


def apply_all(updates: list[str], editor: Any) -> None:
    for update in updates:
        editor._yjs_room.add_import(read_checked(base64.b64decode(update)))


@app.post("/edit/{key}")
async def edit(key: str, request: Request) -> None:
    await create.call(key)
    for updates in await request.json():
        await editors.use(key, partial(apply_all, updates))


@app.post("/copy/{key}")
async def copy(key: str, request: Request) -> None:
    entries = await request.json()
    await create.call(key)
    async with documents.open(key) as document:
        for entry in entries:
            document.log("leasehold.updates").append(entry)


@app.get("/load/{key}")
async def load(key: str) -> tuple[float, int]:
    began = time.perf_counter()
    editor = await editors.use(key, lambda editor: editor)
    load_ms = (time.perf_counter() - began) * 1000
    with editor.open() as doc:
        return load_ms, len(doc.get("text", type=pycrdt.Text))


app.add_middleware(ShardMiddleware, shards=leasehold.join(kinds=[documents]))
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")
