"""The example `conversation` with the two routes that the AI SDK's default transport calls."""

import contextlib
import json
from collections.abc import AsyncIterator
from typing import Any

import leasehold
from conversation import objects, server
from sse_starlette import EventSourceResponse

TEXT_START = {"type": "text-start", "id": "answer"}


def chunks_of(event: leasehold.OutputEvent[str]) -> list[dict[str, Any]]:
    if event.type == "item":
        return [{"type": "text-delta", "id": "answer", "delta": event.value}]
    if event.type == "restart":
        return [{"type": "reset-step"}, TEXT_START]
    return [{"type": "text-end", "id": "answer"}, {"type": "finish", "messageMetadata": {"end": event.status}}]


@server.app.post("/api/chat")
async def send(chat: dict[str, Any]) -> EventSourceResponse:
    prompt = chat["messages"][-1]
    await objects.ask.call(chat["id"], prompt["parts"][0]["text"], idempotency_key=prompt["id"])
    return await resume(chat["id"])


@server.app.get("/api/chat/{key}/stream")
async def resume(key: str) -> EventSourceResponse:
    """The client sends no cursor, and builds its message anew."""
    events = await objects.think.output(key, name="answer")

    async def lines() -> AsyncIterator[str]:
        # Each account has only one answer here, so its key can name the message.
        for chunk in ({"type": "start", "messageId": key}, TEXT_START):
            yield json.dumps(chunk)
        with contextlib.suppress(leasehold.NotRun):  # The client resumes a stream that has had no end.
            async for event in events:
                for chunk in chunks_of(event):
                    yield json.dumps(chunk)
            yield "[DONE]"

    return EventSourceResponse(lines(), headers={"x-vercel-ai-ui-message-stream": "v1"})


server.main()
