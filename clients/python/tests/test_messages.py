"""Messages and timers, on the testkit and its clock."""

import asyncio

import leasehold
import pytest
from carts import started
from fastapi import FastAPI
from fastapi.testclient import TestClient
from leasehold import LeaseholdError, MethodError, NotRun, ObjectError
from leasehold.asgi import ShardMiddleware
from leasehold.testkit import without_manager
from rooms import MINUTE, begun, blocked, broken, do, note, notes, opened, raises, rooms, run, step
from web import key_on


def sending(*texts, to="b", **options):
    return lambda room: [room.send(note, to, text, **options) for text in texts]


async def m8_a_message_is_sent_if_and_only_if_its_turn_commits():
    async with opened() as shop:
        with raises(MethodError, "METHOD_ERROR"):
            await run(lambda room: (room.send(note, "b", "lost"), 1 / 0))
        shop.test.fail_next_commit(stored=False)
        with pytest.raises(leasehold.OutcomeUnknown):
            async with rooms.open("a") as room:
                room.send(note, "b", "unknown")
        async with rooms.open("a") as room:
            room.send(note, "b", "kept")
        await shop.test.deliver()
        assert (await notes("b"), ("room", "a") in shop.database.rows) == (["kept"], False)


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
        await shop.test.deliver()
        assert await notes(receiver) == list(range(20))


async def case_95_messages_outlive_their_sender_and_its_successor_sends_more():
    async with opened() as shop:
        for text in ("first", "second"):
            await note.call("a", "stored")
            await run(lambda room, text=text: (room.send(note, "b", text), room.delete())[0])
        await shop.test.deliver()
        assert (await notes(), await notes("b")) == ([], ["first", "second"])


async def m9_case_96_a_failing_message_backs_off_and_holds_up_only_its_pair():
    async with opened() as shop:
        broken.add("bad")
        await run(lambda room: (sending("bad", "later")(room), room.send(note, "c", "other"))[1])
        for seconds in (0, 1, 2):
            with raises(LeaseholdError, "FAILED", "the message room.note from room 'a' to 'b' failed: KeyError"):
                await shop.test.advance(seconds)
        await shop.test.advance(3.999)
        assert (begun.count("bad"), await notes("b"), await notes("c")) == (3, [], ["other"])
        broken.clear()
        await shop.test.advance(0.001)
        assert await notes("b") == ["bad", "later"]


async def m9_a_rejected_message_is_consumed_and_logged(caplog):
    async with opened() as shop:
        await run(sending("no", "yes"))
        await shop.test.advance(MINUTE)
        assert (begun, await notes("b")) == (["no", "yes"], ["yes"])
        assert "was rejected" in caplog.text and "not this one" in caplog.text


async def m9_a_full_backlog_refuses_the_turns_of_callers_and_not_those_of_messages():
    async with opened(shard_count=2) as shop:
        sender, receiver = (key_on(shop.shards, shard) for shard in (0, 1))
        await shop.test.revoke(1)
        await run(sending(*range(1000), to=receiver), sender)
        with raises(NotRun, "BACKLOG_FULL", "1000 of its messages"):
            await run(sending("more", to=receiver), sender)
        with raises(ObjectError, "BACKLOG_FULL"):
            async with rooms.open(sender) as room:
                room.send(note, receiver, "more")
        await run(lambda room: room.send(do, sender, step(sending("spare", to=receiver))), sender)
        await shop.test.deliver()


async def m10_a_name_replaces_or_cancels_a_timer():
    async with opened() as shop:
        await run(sending("replaced", after=MINUTE, name="x"))
        await run(sending("cancelled", after=MINUTE, name="y"))
        await run(sending("second", after=3 * MINUTE, name="x"))
        await run(sending("first", at=rooms.now() + 2 * MINUTE))
        await run(lambda room: room.cancel("y"))
        await shop.test.advance(119.999)
        assert begun == []
        await shop.test.advance(60 * MINUTE)
        assert await notes("b") == ["first", "second"]


async def m10_the_clock_stops_at_each_time_of_a_repeating_timer():
    def tick(room):
        room.state.append([(time - began) / MINUTE for time in (room.due or began, room.now())])
        room.send(do, room.key, 0, at=(room.due or began) + MINUTE, name="tick")

    async with opened() as shop:
        began = rooms.now()
        await run(tick)
        await shop.test.advance(3.5 * MINUTE)
        assert (await notes(), rooms.now()) == ([[0, 0], [1, 1], [2, 2], [3, 3]], began + 3.5 * MINUTE)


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


async def case_98_a_timer_that_deletes_its_object_leaves_nothing_to_fire():
    def set_up(room):
        room.log("chat").append("hi")
        room.send(do, "a", step(lambda room: room.delete()), after=MINUTE)
        room.send(note, "a", "ghost", after=2 * MINUTE)

    async with opened() as shop:
        await run(set_up)
        await shop.test.advance(60 * MINUTE)
        assert (begun, shop.database.rows, await rooms.at("a").log("chat").page()) == ([], {}, [])


async def m13_a_failing_timer_stops_the_clock_and_fails_the_test():
    async with opened() as shop:
        began = rooms.now()
        broken.add("bad")
        await run(sending("bad", after=MINUTE))
        with raises(LeaseholdError, "FAILED", "the timer room.note"):
            await shop.test.advance(60 * MINUTE)
        assert rooms.now() == began + MINUTE


async def m13_a_message_that_fails_after_the_last_step_fails_the_test_at_its_end():
    with raises(LeaseholdError, "FAILED", "KeyError: 'bad'"):
        async with opened():
            broken.add("bad")
            await run(sending(1, 2, 3, "bad"))


async def m13_messages_without_an_end_are_a_timeout():
    async with opened() as shop:
        shop.test._timeout, again = 0.02, [True]
        await run(lambda room: room.send(do, "a", 0) if again else None)
        with pytest.raises(TimeoutError, match="messages and timers"):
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
