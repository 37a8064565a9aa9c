"""The page and its routes. Any server answers any request. A real service checks the user here."""

import contextlib
import json
import os
import sys
from collections.abc import AsyncIterator
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import leasehold
import uvicorn
from fastapi import Body, FastAPI, Header
from fastapi.responses import FileResponse, StreamingResponse
from leasehold.asgi import ShardMiddleware

from . import objects
from .mock import Mock

Prompt = Annotated[str, Body(embed=True, min_length=1, max_length=1000)]
OptionalHeader = Annotated[str | None, Header()]

app = FastAPI()


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("page.html"))


@app.put("/conversations/{key}")
async def sign_up(key: str, idempotency_key: OptionalHeader = None) -> None:
    await objects.sign_up.call(key, idempotency_key=idempotency_key)


@app.delete("/conversations/{key}")
async def delete(key: str, idempotency_key: OptionalHeader = None) -> None:
    await objects.delete.call(key, idempotency_key=idempotency_key)


@app.post("/conversations/{key}/prompts", status_code=202)
async def ask(key: str, prompt: Prompt, idempotency_key: OptionalHeader = None) -> dict[str, int]:
    return {"number": await objects.ask.call(key, prompt, idempotency_key=idempotency_key)}


@app.post("/conversations/{key}/cancel")
async def cancel(key: str, idempotency_key: OptionalHeader = None) -> None:
    await objects.cancel.call(key, idempotency_key=idempotency_key)


@app.post("/conversations/{key}/offers/{number}/approve", status_code=202)
async def approve(key: str, number: int, idempotency_key: OptionalHeader = None) -> None:
    await objects.approve.call(key, number, idempotency_key=idempotency_key)


@app.get("/conversations/{key}/events")
async def stream(key: str, last_event_id: OptionalHeader = None) -> StreamingResponse:
    # Awaited, so that a bad or lost cursor is answered with its status, and not with a broken stream.
    events = await objects.conversations.at(key).log("events", objects.Event).follow(after=last_event_id)

    async def lines() -> AsyncIterator[str]:
        yield "retry: 500\n\n"
        with contextlib.suppress(leasehold.CursorLost):  # The browser connects again, and gets that status.
            async for cursor, event in events:
                yield f"id: {cursor}\ndata: {json.dumps(asdict(event) | {'number': cursor.number})}\n\n"

    return StreamingResponse(lines(), media_type="text/event-stream")


def main(managers: str | None = None, address: str | None = None, store: str | None = None) -> None:
    """Without arguments, `shard-manager up` or `dev` says where to join and to listen."""
    if "PROVIDER_URL" not in os.environ:
        os.environ["PROVIDER_URL"] = Mock().start()
    kinds = [objects.conversations]
    shards = leasehold.join(managers, address=address, store=store, kinds=kinds, service="conversation")
    host, port = address.rsplit(":", 1) if address else (os.environ["HOST"], os.environ["PORT"])
    app.add_middleware(ShardMiddleware, shards=shards)
    uvicorn.run(app, host=host, port=int(port), log_level="warning")


if __name__ == "__main__":
    if len(sys.argv) not in (1, 4):
        sys.exit("usage: python -m conversation.server [MANAGERS ADDRESS STORE]")
    main(*sys.argv[1:])
