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
from web import calling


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


async def the_bank_moves_money_once_though_the_answer_of_a_commit_is_lost():
    async def send(key, **body):
        return await client.post("/accounts/a/transfers", json={"to": "b"} | body, headers={"Idempotency-Key": key})

    async def first_event(**headers):
        async with client.stream("GET", "/accounts/b/ledger", headers=headers) as stream:
            lines = stream.aiter_lines()
            return (await anext(lines)).removeprefix("id: "), await anext(lines)

    async with TestShards(shard_count=1, kinds=[bank.accounts]) as test, calling(bank.routes(test.shards)) as client:
        await test.assign(0)
        test.fail_next_commit(stored=True)
        for key, amount, number in (("1", 5, 1), ("1", 5, 1), ("2", 7, 2)):
            assert (await send(key, amount=amount)).json() == {"number": number}
        assert (await send("3", amount=989)).json()["code"] == "INSUFFICIENT_FUNDS"
        for bad in ({"amount": 0}, {"amount": "5"}, {"amount": 1, "to": "b/c"}):
            assert (await send("4", **bad)).status_code == 422
        await test.deliver()
        assert [(await client.get(f"/accounts/{key}")).json() for key in "ab"] == [
            {"balance": 988, "last": 2},
            {"balance": 1012, "last": 2},
        ]
        cursor, data = await first_event()
        assert data == 'data: {"other": "a", "amount": 5, "transfer": 1}'
        _, data = await first_event(**{"Last-Event-ID": cursor})
        assert data == 'data: {"other": "a", "amount": 7, "transfer": 2}'


async def a_stream_with_a_bad_or_lost_cursor_is_refused_before_it_begins():
    kind = conversation.conversations
    async with (
        TestShards(shard_count=1, kinds=[kind]) as test,
        calling(ShardMiddleware(conversation.app, test.shards)) as client,
    ):
        await test.assign(0)
        async with kind.open("a") as turn:
            turn.log("pieces", conversation.Piece).append(conversation.Piece("done"))
        async with aclosing(kind.at("a").log("pieces").follow()) as pieces:
            lost, _ = await anext(pieces)
        async with kind.open("a") as turn:
            turn.delete()
        for cursor, status, code in (("nonsense", 400, "INVALID_FIELD"), (lost, 410, "OBJECT_DELETED")):
            answer = await client.get("/conversations/a/events", headers={"Last-Event-ID": cursor})
            assert (answer.status_code, answer.json()["reason"]) == (status, code)
