"""The examples of objects, under uvicorn and on the testkit."""

import asyncio

import bank
import conversation
import pytest
from leasehold.testkit import TestShards
from web import calling, client_of


@pytest.mark.parametrize("step", ["revoke", "lose"])
async def a_conversation_goes_on_by_alarm_from_its_last_piece_after_a_move(step, monkeypatch):
    async def model(exchanges):
        continued.append(exchanges[-1].answer)
        async for piece in conversation.slow_model(exchanges):
            yield piece
            await gate.wait()

    async def ask(key):
        return await client.post("/conversations/a/prompts", json={"prompt": "Why?"}, headers={"Idempotency-Key": key})

    monkeypatch.setattr(conversation, "WORD_S", 0)
    continued, gate = [], asyncio.Event()
    async with TestShards(shard_count=1, grace=600) as test, calling(conversation.routes(test.shards, model)) as client:
        await test.assign(0)
        assert (await ask("1")).json() == {"number": 0}
        async with client.stream("GET", "/conversations/a/answers/0") as stream:
            lines = stream.aiter_lines()
            assert [await anext(lines), await anext(lines)] == ["id: 4", 'data: "You "']
            # The model holds no turn, so other calls are answered meanwhile.
            assert ((await ask("1")).json(), (await ask("2")).status_code) == ({"number": 0}, 409)
            moving = asyncio.create_task(getattr(test, step)(0))
            assert [line async for line in lines] == [""]
        gate.set()
        await moving
        await test.assign(0)
        await test.advance()
        assert continued == ["", "You "]
        rest = (await client.get("/conversations/a/answers/0", headers={"Last-Event-ID": "4"})).text
        assert 'data: "asked: Why? That is' in rest and rest.endswith('answer it. "\n\nevent: done\ndata: null\n\n')
        assert (await client.get("/conversations/a/answers/1")).status_code == 404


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
