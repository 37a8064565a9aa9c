"""Conversations with a slow model. An answer goes on when its caller leaves, or its owner moves or dies.

It needs fastapi and uvicorn. Usage: `conversation.py MANAGERS ADDRESS STORE`, with a gateway that finds the key at
`path:/conversations/{key}`. Then:

    curl GATEWAY/conversations/alice/prompts -H 'Idempotency-Key: 1' --json '{"prompt":"What is a lease?"}'
    curl -N GATEWAY/conversations/alice/answers/0

The answer is an event stream, with a last event `done`. A move ends it early. A browser's `EventSource` then connects
again with `Last-Event-ID`, and gets the rest from the next owner.
"""

import asyncio
import json
import sys
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from typing import Annotated, Any

import leasehold
import uvicorn
from fastapi import Body, FastAPI, Header, HTTPException
from fastapi.responses import StreamingResponse
from leasehold.asgi import ShardMiddleware, key_from_path

WORD_S = 0.3
# With these, a conversation stays below the limit of a state.
MAX_PROMPT_CHARS, MAX_EXCHANGES = 2000, 100


@dataclass
class Exchange:
    prompt: str
    answer: str = ""
    done: bool = False


@dataclass
class Conversation:
    exchanges: list[Exchange] = field(default_factory=list)


# Continues the last answer of a conversation, in pieces. Each piece is one commit, so gather a fast model's tokens.
Model = Callable[[list[Exchange]], AsyncIterator[str]]


async def slow_model(exchanges: list[Exchange]) -> AsyncIterator[str]:
    """Stands in for a language model."""
    last = exchanges[-1]
    words = f"You asked: {last.prompt} That is a good question, and I will take my time to answer it.".split()
    for word in words[len(last.answer.split()) :]:
        await asyncio.sleep(WORD_S)
        yield f"{word} "


def routes(shards: leasehold.Shards[None], model: Model) -> FastAPI:
    async def answer(key: str) -> None:
        """If a move or a crash ends this, the alarm stays set, and the next owner goes on from the last piece."""
        exchanges = (await conversations.read(key)).exchanges
        if exchanges[-1].done:
            return
        async for piece in model(exchanges):  # Outside a turn, so the model holds up no other call.
            async with conversations.open(key) as turn:
                turn.state.exchanges[-1].answer += piece
        async with conversations.open(key) as turn:
            turn.state.exchanges[-1].done = True

    conversations = shards.objects("conversation", initial=Conversation, on_alarm=answer)
    app = FastAPI()
    app.add_middleware(ShardMiddleware, shards=shards, key=key_from_path("/conversations/{key}", allow_slash=False))

    @app.post("/conversations/{key}/prompts", status_code=202)
    async def ask(
        key: str,
        prompt: Annotated[str, Body(embed=True, min_length=1, max_length=MAX_PROMPT_CHARS)],
        idempotency_key: Annotated[str | None, Header()] = None,
    ) -> Any:
        async with conversations.open(key, idempotency_key=idempotency_key) as turn:
            exchanges = turn.state.exchanges
            if not turn.repeated:
                if exchanges and not exchanges[-1].done:
                    raise HTTPException(409, "the last answer is not finished")
                if len(exchanges) >= MAX_EXCHANGES:
                    raise HTTPException(409, "the conversation is full")
                turn.result = {"number": len(exchanges)}
                exchanges.append(Exchange(prompt))
                turn.alarm = conversations.now()
        return turn.result

    async def events(key: str, number: int, sent: int) -> AsyncIterator[str]:
        async for conversation in conversations.watch(key):
            exchange = conversation.exchanges[number]
            if text := exchange.answer[sent:]:
                sent += len(text)
                yield f"id: {sent}\ndata: {json.dumps(text)}\n\n"
            if exchange.done:
                yield "event: done\ndata: null\n\n"
                return

    @app.get("/conversations/{key}/answers/{number}")
    async def stream(key: str, number: int, last_event_id: Annotated[int, Header(ge=0)] = 0) -> StreamingResponse:
        if not 0 <= number < len((await conversations.read(key)).exchanges):
            raise HTTPException(404, "there is no such prompt")
        return StreamingResponse(events(key, number, last_event_id), media_type="text/event-stream")

    return app


def main(managers: str, address: str, store: str) -> None:
    host, _, port = address.rpartition(":")
    shards = leasehold.join(managers, address=address, store=store, service="conversation")
    uvicorn.run(routes(shards, slow_model), host=host, port=int(port))


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit("usage: conversation.py MANAGERS ADDRESS STORE")
    main(*sys.argv[1:])
