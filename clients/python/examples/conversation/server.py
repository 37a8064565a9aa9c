"""The page and its routes. Any server answers any request. A real service checks the user here."""

import contextlib
import json
import os
import sys
from collections.abc import AsyncIterator
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any

import leasehold
import uvicorn
from fastapi import Body, FastAPI, Header
from fastapi.responses import FileResponse
from leasehold.asgi import ShardMiddleware
from sse_starlette import EventSourceResponse, ServerSentEvent

from . import objects
from .mock import Mock

Prompt = Annotated[str, Body(embed=True, min_length=1, max_length=1000)]
OptionalHeader = Annotated[str | None, Header()]
HEARTBEAT = ServerSentEvent("{}", event="heartbeat")
HEARTBEAT_S = 5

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
async def ask(key: str, prompt: Prompt, idempotency_key: OptionalHeader = None) -> dict[str, str]:
    return {"id": await objects.ask.call(key, prompt, idempotency_key=idempotency_key)}


@app.post("/conversations/{key}/cancel")
async def cancel(key: str, idempotency_key: OptionalHeader = None) -> None:
    await objects.cancel.call(key, idempotency_key=idempotency_key)


@app.post("/conversations/{key}/offers/{number}/approve", status_code=202)
async def approve(key: str, number: int, idempotency_key: OptionalHeader = None) -> None:
    await objects.approve.call(key, number, idempotency_key=idempotency_key)


@app.get("/conversations/{key}/events")
async def events(key: str, after: str = "", last_event_id: OptionalHeader = None) -> EventSourceResponse:
    # Awaited, so that a bad or lost cursor is answered with its status, and not with a broken stream.
    log = await objects.conversations.at(key).log("events", objects.Event).follow(after=last_event_id or after)
    return stream(asdict(event) | {"cursor": cursor, "number": cursor.number} async for cursor, event in log)


@app.get("/conversations/{key}/answers/{id}")
async def answer(key: str, id: str, after: str = "", last_event_id: OptionalHeader = None) -> EventSourceResponse:
    output = await objects.think.output(key, id=id, after=last_event_id or after)
    return stream(asdict(event) | {"failure": None} async for event in output)  # A failure may name our servers.


def stream(events: AsyncIterator[dict[str, Any]]) -> EventSourceResponse:
    async def messages() -> AsyncIterator[ServerSentEvent]:
        # After these errors the stream just ends. The browser then connects again, and gets the error as a status.
        with contextlib.suppress(leasehold.CursorLost, leasehold.NotRun):
            async for event in events:  # The next event is taken only when this one is sent, so none pile up.
                yield ServerSentEvent(json.dumps(event), id=event["cursor"], retry=500)

    return EventSourceResponse(messages(), ping=HEARTBEAT_S, ping_message_factory=lambda: HEARTBEAT, send_timeout=60)


def main(managers: str | None = None, address: str | None = None, store: str | None = None) -> None:
    """Without arguments, `shard-manager up` or `dev` says where to join and to listen."""
    if "PROVIDER_URL" not in os.environ:
        os.environ["PROVIDER_URL"] = Mock().start()
    kinds = [objects.conversations]
    shards = leasehold.join(managers, address=address, store=store, kinds=kinds, service="conversation")

    if address:
        host, port = address.rsplit(":", 1)
    else:
        host = os.environ["HOST"]
        port = os.environ["PORT"]
    app.add_middleware(ShardMiddleware, shards=shards)
    uvicorn.run(app, host=host, port=int(port), log_level="warning")


if __name__ == "__main__":
    if len(sys.argv) not in (1, 4):
        sys.exit("usage: python -m conversation.server [MANAGERS ADDRESS STORE]")
    main(*sys.argv[1:])
