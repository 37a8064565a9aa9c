"""A refusal promises that nothing ran. Shard 0 is served here, and shard 1 has moved away."""

import asyncio
import re
import threading
from contextlib import suppress

import pytest
from fastapi import FastAPI, Response
from leasehold import NotMine
from leasehold.asgi import ShardMiddleware
from leasehold.testkit import TestShards
from support import PATIENCE_S, Recorder, refusal, until
from web import assert_failure, begin_move, calling


@pytest.fixture
async def test():
    async with TestShards(Recorder(), 4) as test:
        test.lease = await test.assign(0)
        await test.assign(1)
        await test.revoke(1)
        yield test


async def visit(shards, shard, patience=0):
    async with shards.enter_shard(shard, patience) as entry:
        return entry.epoch


def visit_blocking(shards, shard, patience=0):
    with shards.enter_shard(shard, patience) as entry:
        return entry.epoch


def added(app, shards):
    app.add_middleware(ShardMiddleware, shards=shards)
    return app


def mounted(app, shards):
    outer = FastAPI()
    outer.mount("/", app)

    @outer.middleware("http")
    async def passing(request, call_next):
        return await call_next(request)

    return added(outer, shards)


def nested(app, shards):
    return mounted(added(app, shards), shards)


async def post(test, endpoint):
    app = FastAPI()
    app.post("/")(endpoint)
    async with calling(ShardMiddleware(app, test.shards), lifespan="off") as client:
        return await client.post("/")


@pytest.mark.parametrize("wrap", [added, ShardMiddleware, mounted, nested])
async def a_refusal_is_sent_only_if_nothing_was_entered(test, wrap, caplog):
    app, shards = FastAPI(), test.shards

    @app.post("/async/{first}")
    async def plain(first: int):
        await visit(shards, first)
        await visit(shards, 1)

    @app.post("/def/{first}")
    def blocking(first: int):
        visit_blocking(shards, first)
        visit_blocking(shards, 1)

    @app.post("/group/{first}")
    async def grouped(first: int):
        async with asyncio.TaskGroup() as group:
            group.create_task(plain(first))
            group.create_task(plain(first))

    @app.post("/caught/{first}")
    async def caught(first: int):
        try:
            await plain(first)
        except NotMine as refused:
            return Response(refused.body, refused.status, refused.headers)

    async with calling(wrap(app, shards)) as client:
        for way in ("async", "def", "group", "caught"):
            assert_failure(await client.post(f"/{way}/0"))
            await until(lambda: "after it had entered" in caplog.text)
            caplog.clear()
            answer = await client.post(f"/{way}/1")
            assert (answer.status_code, answer.headers["leasehold-shard"], caplog.text) == (421, "1", "")


@pytest.mark.parametrize(("first", "status"), [(0, 500), (1, 421)])
async def an_entry_in_a_thread_without_a_context_counts_too(test, first, status):
    async def endpoint():
        for shard in (first, 1):
            await asyncio.get_running_loop().run_in_executor(None, visit_blocking, test.shards, shard)

    assert (await post(test, endpoint)).status_code == status


@pytest.mark.parametrize(("first", "status"), [(0, 500), (1, 421)])
async def an_entry_in_a_shared_task_counts_too(test, first, status):
    asked = asyncio.Event()

    async def work():
        await asked.wait()
        for shard in (first, 1):
            await visit(test.shards, shard)

    async def endpoint():
        asked.set()
        await worker

    worker = asyncio.create_task(work())
    assert (await post(test, endpoint)).status_code == status


@pytest.mark.parametrize("way", ["returned", "raised", "grouped"])
async def another_failure_after_a_caught_refusal_stays_a_failure(test, way):
    async def endpoint():
        refused = await refusal(test.shards, 1)
        if way == "returned":
            return Response("Internal Server Error", 500)
        raise OSError if way == "raised" else ExceptionGroup("both", [refused, OSError()])

    answer = await post(test, endpoint)
    assert_failure(answer)
    assert answer.text == "Internal Server Error" and "leasehold-member" in answer.headers


async def a_leftover_task_of_a_refused_request_enters_nothing(test):
    tasks = []

    async def endpoint():
        tasks.append(asyncio.create_task(visit(test.shards, 2, PATIENCE_S)))
        await visit(test.shards, 1)

    assert (await post(test, endpoint)).status_code == 421
    await test.assign(2)
    with pytest.raises(NotMine, match="refused already"):
        await tasks[0]


async def a_request_enters_its_shard_again_in_a_hand_over_but_its_spawned_task_does_not(test):
    refused = []

    async def spawned():
        refused.append(await refusal(test.shards))

    async def endpoint():
        async with test.shards.enter_shard(0):
            moving = await begin_move(test, test.lease)
            epochs = [await visit(test.shards, 0), await asyncio.to_thread(visit_blocking, test.shards, 0)]
            test.lease.spawn(spawned())
            await until(lambda: refused)
        await refusal(test.shards)
        return [*epochs, (await moving).handed_over]

    assert (await post(test, endpoint)).json() == [1, 1, True]


async def a_request_does_not_enter_again_after_the_lease(test):
    async def endpoint():
        async with test.shards.enter_shard(0):
            test.lease.fenced(9)
            await visit(test.shards, 0)

    assert_failure(await post(test, endpoint))


async def what_a_callback_enters_does_not_count_for_the_request_that_caused_it(test):
    async def endpoint():
        test.shards.handler.loading = lambda _: visit(test.shards, 0)
        await test.assign(2)
        await visit(test.shards, 1)

    assert (await post(test, endpoint)).status_code == 421


async def a_new_key_is_on_a_shard_that_is_served_here():
    async with TestShards(Recorder(), 65_536) as test:
        with pytest.raises(NotMine) as raised:
            test.shards.new_key()
        assert (raised.value.shard, raised.value.status, raised.value.headers["leasehold-shard"]) == (-1, 503, "none")
        await test.assign(7)
        keys = [test.shards.new_key() for _ in range(3)]
        assert all(test.shards.shard_of(key) == 7 and re.fullmatch(r"\w{33,}", key) for key in keys)
        assert len({key[:16] for key in keys}) == 3
        test.freeze()
        with pytest.raises(NotMine):
            test.shards.new_key()


async def a_new_key_whose_shard_has_moved_is_refused_without_a_shard(test):
    async def endpoint():
        key = test.shards.new_key()
        await test.revoke(0)
        await visit(test.shards, test.shards.shard_of(key))

    answer = await post(test, endpoint)
    assert (answer.status_code, answer.headers["leasehold-shard"]) == (503, "none")


async def a_hand_over_waits_for_a_thread_that_waited_for_the_shard(test):
    inside, done = threading.Event(), threading.Event()

    def work():
        with test.shards.enter_shard(2, PATIENCE_S) as entry:
            inside.set()
            done.wait(PATIENCE_S)
            return entry.lease.valid_for

    working = asyncio.create_task(asyncio.to_thread(work))
    lease = await test.assign(2)
    await until(inside.is_set)
    moving = await begin_move(test, lease)
    with pytest.raises(NotMine, match="handed off"):
        await asyncio.to_thread(visit_blocking, test.shards, 2, 0.05)
    done.set()
    assert await working > 0 and (await moving).handed_over


async def no_thread_is_inside_a_shard_while_it_is_flushed(test):
    done, late = threading.Event(), []

    def work():
        while not done.wait(0.0001):
            with suppress(NotMine), test.shards.enter_shard(2) as entry:
                done.wait(0.0001)
                if ("revoked", 2, entry.state) in test.shards.handler.events:
                    late.append(entry.epoch)

    working = asyncio.gather(*(asyncio.to_thread(work) for _ in range(4)))
    try:
        for _ in range(30):
            await test.assign(2)
            await until(lambda: test.load_of(2))
            assert (await test.revoke(2)).handed_over
    finally:
        done.set()
        await working
    assert not late


async def a_plain_with_on_the_event_loop_says_what_to_write(test):
    with pytest.raises(RuntimeError, match="use `async with`"):
        visit_blocking(test.shards, 0)
