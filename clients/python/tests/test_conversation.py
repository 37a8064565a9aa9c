"""The example `conversation`, under uvicorn and on the testkit, with its mock."""

import asyncio
import json
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from carts import idle, started
from conversation import mock, server
from conversation.objects import APPROVAL_TIME, Event, conversations
from leasehold.asgi import ShardMiddleware
from leasehold.testkit import TestShards
from support import forever, until
from web import calling

ANN, HOUR = "/conversations/ann", timedelta(hours=1)


@pytest.fixture
def provider(monkeypatch):
    monkeypatch.setattr(mock, "WORD_S", 0)
    monkeypatch.setattr(mock, "WORDS", 2)
    with mock.Mock() as provider:
        monkeypatch.setenv("PROVIDER_URL", provider.start())
        yield provider
        provider.may_finish.set()
        provider.shutdown()


@asynccontextmanager
async def signed_up():
    async with (
        TestShards(shard_count=1, kinds=[conversations], exact_time=True) as test,
        calling(ShardMiddleware(server.app, test.shards)) as client,
    ):
        await test.assign(0)
        (await client.put(ANN)).raise_for_status()
        yield test, client


async def ask(client, prompt="Why?", **headers):
    return await client.post(f"{ANN}/prompts", json={"prompt": prompt}, headers=headers)


async def streamed(client, type, path=f"{ANN}/events", **options):
    """The events up to the next of this type."""
    events = []
    async with client.stream("GET", path, **options) as stream:
        async for line in stream.aiter_lines():
            if line.startswith("data: "):
                events.append(json.loads(line.removeprefix("data: ")))
                if events[-1].get("type") == type:
                    return events
    raise AssertionError(f"the stream ended without {type}")


def path_of(asked):
    return f"{ANN}/answers/{asked.json()['id']}"


async def half_answered(client, provider):
    """Returns the path of the answer, and its first event."""
    provider.may_finish.clear()
    path = path_of(await ask(client, **{"Idempotency-Key": "1"}))
    return path, (await streamed(client, "item", path))[-1]


async def rest(client, path, seen):
    """As a browser resumes: the header is newer than the address."""
    return await streamed(client, "end", path, params={"after": "stale"}, headers={"Last-Event-ID": seen["cursor"]})


async def offered(client, prompt="Buy tea for 5"):
    """Returns the path that approves it."""
    await ask(client, prompt)
    *_, offer = await streamed(client, "offer")
    return f"{ANN}/offers/{offer['number']}/approve"


async def story():
    return " ".join(event.type for _, event in await conversations.at("ann").log("events", Event).page())


@pytest.mark.parametrize("step", ["revoke", "lose"])
async def an_answer_outlives_a_move_and_its_stream_with_one_call_of_the_model(provider, step):
    async with signed_up() as (test, client):
        path, first = await half_answered(client, provider)
        assert path_of(await ask(client, **{"Idempotency-Key": "1"})) == path
        assert (await ask(client)).json()["code"] == "BUSY"
        await getattr(test, step)(0)
        provider.may_finish.set()
        await test.assign(0)
        await test.deliver()
        assert await story() == "opened prompt thinking answer"
        second, end = await rest(client, path, first)
        assert [it["text"] for it in provider.answers] == [first["value"] + second["value"]]
        assert end["status"] == "succeeded"
        assert await streamed(client, "end", path, params={"after": first["cursor"]}) == [second, end]


async def a_quiet_stream_has_heartbeats(provider, monkeypatch):
    monkeypatch.setattr(server, "HEARTBEAT_S", 0.01)
    async with signed_up() as (_, client), client.stream("GET", f"{ANN}/events") as stream:
        await anext(line async for line in stream.aiter_lines() if line == "event: heartbeat")


async def a_reader_that_takes_nothing_makes_the_server_read_no_further():
    taken = []

    async def events():
        for number in range(1000):
            taken.append(number)
            yield {"cursor": str(number)}

    async def send(message):
        if message.get("body"):
            await forever()

    sending = await started(server.stream(events())({"type": "http", "method": "GET"}, forever, send))
    await until(lambda: taken or sending.done() and sending.result())
    await idle()
    sending.cancel()
    await asyncio.wait([sending])
    assert taken == [0]


async def an_interrupted_answer_begins_again_and_the_model_later_sees_only_the_whole_one(provider):
    async with signed_up() as (test, client):
        path, first = await half_answered(client, provider)
        await test.interrupt_tasks(conversations, "ann")
        provider.may_finish.set()
        await test.deliver()
        assert [it["type"] for it in await rest(client, path, first)] == ["restart", "item", "item", "end"]
        await ask(client, "How?")
        await test.deliver()
        _, whole, later = provider.answers
        assert later["context"] == ["prompt: Why?", f"answer: {whole['text']}", "prompt: How?"]


async def a_cancelled_answer_stores_nothing_more(provider):
    async with signed_up() as (test, client):
        path, first = await half_answered(client, provider)
        await client.post(f"{ANN}/cancel")
        provider.may_finish.set()
        assert [it["status"] for it in await rest(client, path, first)] == ["cancelled"]
        await test.advance(HOUR)
        assert (await client.post(f"{ANN}/cancel")).json()["code"] == "TOO_LATE"
        assert await story() == "opened prompt thinking cancelled"


async def a_model_that_breaks_off_is_tried_three_times_and_the_user_is_told(provider, monkeypatch):
    calls = []
    monkeypatch.setattr(mock.Handler, "answer", lambda self, call: calls.append(call) or self.reply(200, {"text": "Well"}))
    async with signed_up() as (test, client):
        path = path_of(await ask(client))
        await test.advance(HOUR / 2)
        item, end = await streamed(client, "end", path)
        assert (item["value"], end["status"], end["failure"], len(calls)) == ("Well", "failed", None, 3)
        *_, failure = await streamed(client, "failed")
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
        *_, failure = await streamed(client, "failed")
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
        path, first = await half_answered(client, provider)
        (opened,) = await streamed(client, "opened")
        async with client.stream("GET", f"{ANN}/events") as events, client.stream("GET", path) as words:
            await asyncio.gather(client.delete(ANN), events.aread(), words.aread())
        provider.may_finish.set()
        await test.advance(HOUR)
        assert (await ask(client)).status_code == 404
        assert await conversations.keys() == []
        assert (await client.get(path)).status_code == 404
        for stream, lost in ((f"{ANN}/events", opened), (path, first)):
            for cursor, status, code in (("nonsense", 400, "INVALID_FIELD"), (lost["cursor"], 410, "OBJECT_DELETED")):
                answer = await client.get(stream, headers={"Last-Event-ID": cursor})
                assert (answer.status_code, answer.json()["reason"]) == (status, code)
