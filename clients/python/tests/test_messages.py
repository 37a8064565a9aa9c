"""Messages and timers, on the testkit and its clock."""

import asyncio

import leasehold
import pytest
from carts import started
from fastapi import FastAPI
from fastapi.testclient import TestClient
from leasehold import LeaseholdError
from leasehold.asgi import ShardMiddleware
from leasehold.testkit import without_manager
from rooms import MINUTE, begun, blocked, broken, do, note, notes, opened, raises, rooms, run, step
from web import key_on


def sending(*texts, to="b", **options):
    return lambda room: [room.send(note, to, text, **options) for text in texts]


@pytest.mark.parametrize("stored", [True, False])
async def m8_messages_wait_for_their_receiver_and_take_effect_once_in_order(stored):
    async with opened(shard_count=2) as shop:
        sender, receiver = (key_on(shop.shards, shard) for shard in (0, 1))
        await shop.test.revoke(1)
        await run(sending(*range(20), to=receiver), sender)
        await shop.test.deliver()
        for _ in range(3):
            shop.test.fail_next_commit(stored=stored)
        await shop.test.assign_all()
        await shop.test.advance(MINUTE)
        assert await notes(receiver) == list(range(20))


async def m9_a_rejected_message_is_consumed_and_logged(caplog):
    async with opened() as shop:
        await run(sending("no", "yes"))
        await shop.test.advance(MINUTE)
        assert (begun, await notes("b")) == (["no", "yes"], ["yes"])
        assert "has rejected a message" in caplog.text and "not this one" in caplog.text


@pytest.mark.parametrize("end", [lambda room: room.cancel("x"), lambda room: room.delete()])
async def m10_a_timer_that_waits_for_its_turn_does_not_begin_once_it_is_cancelled(end):
    async with opened() as shop:
        await run(sending("late", to="a", after=MINUTE, name="x"))
        slow, release = await blocked()
        ending = await started(run(end))
        advancing = await started(shop.test.advance(MINUTE))
        assert await shop.metric("waiting_turns") == 2
        release()
        await asyncio.gather(slow, ending, advancing)
        assert begun == []


async def m13_a_message_that_fails_after_the_last_step_fails_the_test_at_its_end():
    with raises(LeaseholdError, "FAILED", "note: KeyError: 'bad'"):
        async with opened():
            broken.add("bad")
            await run(sending(1, 2, 3, "bad"))


async def m13_messages_without_an_end_are_a_timeout():
    async with opened() as shop:
        shop.test._timeout, again = 0.02, [True]
        await run(lambda room: room.send(do, "a", 0) if again else None)
        with pytest.raises(TimeoutError, match="messages, timers and tasks"):
            await shop.test.deliver()
        again.clear()


def m13_a_whole_application_calls_without_a_manager_and_fails_for_its_messages():
    shards, app = leasehold.join("manager.invalid:1", name="a", store="sqlite:unused", kinds=[rooms]), FastAPI()
    app.add_middleware(ShardMiddleware, shards=shards)
    app.post("/{text}")(lambda text: note.call_blocking("a", text))
    # Another test takes the kind in between.
    leasehold.testkit.TestShards(kinds=[rooms])
    with raises(LeaseholdError, "FAILED", "KeyError"), without_manager(shards), TestClient(app) as client:
        assert (client.post("/hi").json(), client.post("/no").json()["code"]) == (1, "NO")
        broken.add("bad")
        do.call_blocking("a", step(sending("bad")))
