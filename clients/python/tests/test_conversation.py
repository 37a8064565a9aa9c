"""The example `conversation`, under uvicorn and on the testkit, with its mock."""

import asyncio
import json
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from conversation import mock
from conversation.objects import APPROVAL_TIME, Event, conversations
from conversation.server import app
from leasehold.asgi import ShardMiddleware
from leasehold.testkit import TestShards
from web import calling

ANN, HOUR = "/conversations/ann", timedelta(hours=1)


@pytest.fixture
def provider(monkeypatch):
    monkeypatch.setattr(mock, "WORD_S", 0)
    monkeypatch.setattr(mock, "WORDS", 2)
    with mock.Mock() as server:
        monkeypatch.setenv("PROVIDER_URL", server.start())
        yield server
        server.may_finish.set()
        server.shutdown()


@asynccontextmanager
async def signed_up():
    async with (
        TestShards(shard_count=1, kinds=[conversations], exact_time=True) as test,
        calling(ShardMiddleware(app, test.shards)) as client,
    ):
        await test.assign(0)
        (await client.put(ANN)).raise_for_status()
        yield test, client


async def ask(client, prompt="Why?", **headers):
    return await client.post(f"{ANN}/prompts", json={"prompt": prompt}, headers=headers)


async def streamed(client, type, after=None):
    """Waits for the next event of this type. Returns its cursor and its fields."""
    async with client.stream("GET", f"{ANN}/events", headers={"Last-Event-ID": after} if after else {}) as stream:
        async for line in stream.aiter_lines():
            field, _, value = line.partition(": ")
            if field == "id":
                cursor = value
            elif field == "data" and json.loads(value)["type"] == type:
                return cursor, json.loads(value)
    raise AssertionError(f"the stream ended without {type}")


async def half_answered(client, provider):
    provider.may_finish.clear()
    await ask(client, **{"Idempotency-Key": "1"})
    cursor, _ = await streamed(client, "text")
    return cursor


async def offered(client, prompt="Buy tea for 5"):
    """Returns the path that approves it."""
    await ask(client, prompt)
    _, offer = await streamed(client, "offer")
    return f"{ANN}/offers/{offer['number']}/approve"


async def story():
    return " ".join(event.type for _, event in await conversations.at("ann").log("events", Event).page())


@pytest.mark.parametrize("step", ["revoke", "lose"])
async def an_answer_outlives_a_move_and_its_stream_with_one_call_of_the_model(provider, step):
    async with signed_up() as (test, client):
        cursor = await half_answered(client, provider)
        assert (await ask(client, **{"Idempotency-Key": "1"})).json() == {"number": 2}
        assert (await ask(client)).json()["code"] == "BUSY"
        await getattr(test, step)(0)
        provider.may_finish.set()
        await test.assign(0)
        await test.deliver()
        assert await story() == "opened prompt begin text text done"
        (_, first), (_, second) = await streamed(client, "text"), await streamed(client, "text", cursor)
        assert [it["text"] for it in provider.answers] == [first["text"] + second["text"]]


async def an_interrupted_answer_begins_again_and_the_model_later_sees_only_the_whole_one(provider):
    async with signed_up() as (test, client):
        await half_answered(client, provider)
        await test.interrupt_tasks(conversations, "ann")
        provider.may_finish.set()
        await test.deliver()
        assert await story() == "opened prompt begin text begin text text done"
        await ask(client, "How?")
        await test.deliver()
        _, whole, later = provider.answers
        assert later["context"] == ["user: Why?", f"agent: {whole['text']}", "user: How?"]


async def a_cancelled_answer_stores_nothing_more(provider):
    async with signed_up() as (test, client):
        await half_answered(client, provider)
        await client.post(f"{ANN}/cancel")
        provider.may_finish.set()
        await test.advance(HOUR)
        assert (await client.post(f"{ANN}/cancel")).json()["code"] == "TOO_LATE"
        assert await story() == "opened prompt begin text cancelled"


async def a_model_that_breaks_off_is_tried_three_times_and_the_user_is_told(provider, monkeypatch):
    monkeypatch.setattr(mock.Handler, "answer", lambda self, _: self.reply(200, {"text": "Well"}))
    async with signed_up() as (test, client):
        await ask(client)
        await test.advance(HOUR)
        assert await story() == f"opened prompt {'begin text ' * 3}failed"
        _, failure = await streamed(client, "failed")
        assert (failure["text"], failure["status"]) == ("the provider did not complete the answer", "idle")


async def an_approved_payment_is_repeated_under_one_key_and_keeps_its_account(provider):
    async with signed_up() as (test, client):
        approval = await offered(client)
        assert [(await client.post(approval)).status_code for _ in range(2)] == [202, 422]
        assert (await client.delete(ANN)).json()["code"] == "BUSY"
        await test.advance(HOUR)
        assert [(it["price"], it["status"]) for it in provider.payments] == [(5, 503), (5, 503), (5, 200)]
        assert len({it["id"] for it in provider.payments}) == 1
        assert (await story()).endswith("offer approved paid")


async def a_declined_card_is_not_tried_again(provider):
    async with signed_up() as (test, client):
        await client.post(await offered(client, "Buy a boat for 5000"))
        await test.advance(HOUR)
        _, failure = await streamed(client, "failed")
        assert (failure["text"], len(provider.payments)) == ("the card was declined", 1)


async def an_offer_expires_and_its_approval_does_not_count_for_the_next(provider):
    async with signed_up() as (test, client):
        approval = await offered(client)
        await test.advance(APPROVAL_TIME)
        assert (await story()).endswith("offer expired")
        assert (await client.post(approval)).json()["code"] == "TOO_LATE"
        await ask(client, "Buy more")
        await test.deliver()
        assert (await client.post(approval)).json()["code"] == "TOO_LATE"
        await client.post(f"{ANN}/cancel")
        await test.advance(HOUR)
        assert (await story()).endswith("offer cancelled") and not provider.payments


async def a_deleted_account_stays_deleted_and_its_stream_ends(provider):
    async with signed_up() as (test, client):
        lost = await half_answered(client, provider)
        async with client.stream("GET", f"{ANN}/events") as stream:
            await asyncio.gather(client.delete(ANN), stream.aread())
        provider.may_finish.set()
        await test.advance(HOUR)
        assert (await ask(client)).status_code == 404
        assert await conversations.keys() == []
        for cursor, status, code in (("nonsense", 400, "INVALID_FIELD"), (lost, 410, "OBJECT_DELETED")):
            answer = await client.get(f"{ANN}/events", headers={"Last-Event-ID": cursor})
            assert (answer.status_code, answer.json()["reason"]) == (status, code)
