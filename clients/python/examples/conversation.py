"""Conversations with a slow model. An answer goes on when its caller leaves, or its owner moves or dies.

It needs fastapi and uvicorn. Usage: `conversation.py MANAGERS ADDRESS STORE`. Any process answers any request:

    curl -N ADDRESS/conversations/alice/events
    curl ADDRESS/conversations/alice/prompts -H 'Idempotency-Key: 1' --json '{"prompt":"What is a lease?"}'

The history is a log, so a piece costs the same however long the conversation is. The event stream follows that log,
and stays open when the conversation moves. If it breaks, a browser's `EventSource` connects again with `Last-Event-ID`,
and gets the rest.
"""

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Annotated, Literal

import leasehold
import uvicorn
from fastapi import Body, FastAPI, Header
from fastapi.responses import StreamingResponse
from leasehold import Turn
from leasehold.asgi import ShardMiddleware

WORD_S = 0.3
MAX_PROMPT_CHARS = 1000
# How many of the last pieces the model sees.
CONTEXT_PIECES = 1000


@dataclass
class Conversation:
    answering: bool = False


@dataclass
class Piece:
    """A prompt, a part of its answer, or the end of that answer."""

    event: Literal["prompt", "answer", "done"]
    text: str = ""


async def model(context: list[Piece]) -> AsyncIterator[str]:
    """Stands in for a language model, and continues the last answer. Each piece is a commit, so gather tokens."""
    at = max(at for at, piece in enumerate(context) if piece.event == "prompt")
    words = f"You asked: {context[at].text} That is a good question, and I will take my time to answer it.".split()
    for word in words[len(context[at + 1 :]) :]:
        await asyncio.sleep(WORD_S)
        yield f"{word} "


async def answer(key: str) -> None:
    """If a move or a crash ends this, the alarm stays set, and the next owner goes on from the last piece."""
    async with conversations.open(key) as turn:
        if not turn.state.answering:
            return
        newest = await turn.log("pieces", Piece).page(reverse=True, limit=CONTEXT_PIECES)
    # The model runs outside a turn, so it holds up no other call. Unlike a call, `open` fails once the shard has left.
    async for text in model([piece for _, piece in reversed(newest)]):
        async with conversations.open(key) as turn:
            turn.log("pieces", Piece).append(Piece("answer", text))
    async with conversations.open(key) as turn:
        turn.log("pieces", Piece).append(Piece("done"))
        turn.state.answering = False


conversations = leasehold.Kind("conversation", initial=Conversation, on_alarm=answer)


@conversations.method
def ask(conversation: Turn[Conversation], prompt: str) -> int:
    if conversation.state.answering:
        raise leasehold.Rejected("the last answer is not finished", code="BUSY")
    conversation.state.answering, conversation.alarm = True, conversation.now()
    return conversation.log("pieces", Piece).append(Piece("prompt", prompt))


app = FastAPI()


@app.post("/conversations/{key}/prompts", status_code=202)
async def post_prompt(
    key: str,
    prompt: Annotated[str, Body(embed=True, min_length=1, max_length=MAX_PROMPT_CHARS)],
    idempotency_key: Annotated[str | None, Header()] = None,
) -> dict[str, int]:
    return {"number": await ask.call(key, prompt, idempotency_key=idempotency_key)}


@app.get("/conversations/{key}/events")
async def stream(key: str, last_event_id: Annotated[str | None, Header()] = None) -> StreamingResponse:
    # Awaited, so that a bad or lost cursor is answered with its status, and not with a broken stream.
    pieces = await conversations.at(key).log("pieces", Piece).follow(after=last_event_id)
    events = (f"id: {cursor}\nevent: {it.event}\ndata: {json.dumps(it.text)}\n\n" async for cursor, it in pieces)
    return StreamingResponse(events, media_type="text/event-stream")


def main(managers: str, address: str, store: str) -> None:
    host, _, port = address.rpartition(":")
    shards = leasehold.join(managers, address=address, store=store, kinds=[conversations], service="conversation")
    app.add_middleware(ShardMiddleware, shards=shards)
    uvicorn.run(app, host=host, port=int(port))


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit("usage: conversation.py MANAGERS ADDRESS STORE")
    main(*sys.argv[1:])
