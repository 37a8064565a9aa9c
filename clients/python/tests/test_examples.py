"""The examples of objects, under uvicorn and on the testkit."""

import asyncio
import json
from contextlib import aclosing

import bank
import conversation
import pytest
from carts import started
from leasehold.asgi import ShardMiddleware
from leasehold.testkit import TestShards
from web import calling, client_of


@pytest.mark.parametrize("step", ["revoke", "lose"])
async def a_conversation_goes_on_by_alarm_from_its_last_piece_and_its_stream_outlives_the_move(step, monkeypatch):
    async def model(context, slow=conversation.model):
        continued.append([piece.text for piece in context])
        async for text in slow(context):
            yield text
            await gate.wait()

    async def ask(key):
        return await client.post("/conversations/a/prompts", json={"prompt": "Why?"}, headers={"Idempotency-Key": key})

    async def events(stream):
        lines = stream.aiter_lines()
        async for line in lines:
            event, data, _ = [await anext(lines) for _ in range(3)]
            yield line.removeprefix("id: "), event.removeprefix("event: "), json.loads(data.removeprefix("data: "))

    monkeypatch.setattr(conversation, "WORD_S", 0)
    monkeypatch.setattr(conversation, "model", model)
    continued, gate, path = [], asyncio.Event(), "/conversations/a/events"
    async with (
        TestShards(shard_count=1, kinds=[conversation.conversations], grace=600) as test,
        calling(ShardMiddleware(conversation.app, test.shards)) as client,
    ):
        await test.assign(0)
        assert (await ask("1")).json() == {"number": 1}
        async with client.stream("GET", path) as stream, aclosing(events(stream)) as coming:
            seen = [await anext(coming), await anext(coming)]
            # The model holds no turn, so other calls are answered meanwhile.
            assert ((await ask("1")).json(), (await ask("2")).json()["code"]) == ({"number": 1}, "BUSY")
            moving = await started(getattr(test, step)(0))
            gate.set()
            await moving
            await test.assign(0)
            while seen[-1][1] != "done":
                seen.append(await anext(coming))
        assert continued == [["Why?"], ["Why?", "You "]]
        answer = "".join(text for _, event, text in seen if event == "answer")
        assert answer == "You asked: Why? That is a good question, and I will take my time to answer it. "
        async with (
            client.stream("GET", path, headers={"Last-Event-ID": seen[3][0]}) as stream,
            aclosing(events(stream)) as coming,
        ):
            assert await anext(coming) == seen[4]
        assert (await ask("3")).json() == {"number": len(seen) + 1}
        await test.advance()


async def the_bank_moves_money_once_though_the_answers_of_both_commits_are_lost():
    async def send(key, **body):
        return await client.post("/accounts/a/transfers", json={"to": "b"} | body, headers={"Idempotency-Key": key})

    async with (
        TestShards(shard_count=1) as test,
        client_of(0) as gateway,
        calling(bank.routes(test.shards, gateway)) as client,
    ):
        gateway.base_url = client.base_url
        await test.assign(0)
        for _ in range(2):
            test.fail_next_commit(stored=True)
        assert (await send("1", amount=5)).status_code == 504
        assert (await send("1", amount=5)).json() == {"accepted": True, "number": 1}
        assert (await send("2", amount=996)).json() == {"accepted": False}
        for bad in ({"amount": 0}, {"amount": "5"}, {"amount": 1, "to": "b/c"}):
            assert (await send("3", **bad)).status_code == 422
        await test.advance()
        await test.advance(1)
        assert [(await client.get(f"/accounts/{key}")).json() for key in "ab"] == [
            {"balance": 995, "sent": 1, "outbox": [], "received": {}},
            {"balance": 1005, "sent": 0, "outbox": [], "received": {"a": 1}},
        ]
