"""What the middleware makes of turns and their errors."""

import asyncio

import pytest
import rooms
from carts import fails, opened
from fastapi import FastAPI
from leasehold import Kind
from leasehold.asgi import ShardMiddleware, key_from_query
from starlette.applications import Starlette
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.responses import JSONResponse
from support import until
from web import assert_failure, assert_unknown, calling

STATUSES = {
    "OVERLOADED": 429,
    "STORE_UNAVAILABLE": 503,
    "TABLE_UNAVAILABLE": 503,
    "VERSION_CONFLICT": 409,
    "INVALID_STATE": 500,
}


def application(shop, layout="added"):
    async def add(request):
        await shop.carts.read("a")
        return JSONResponse([await shop.add(key) for key in request.path_params["keys"]])

    async def grouped(request):
        async with asyncio.TaskGroup() as group:
            group.create_task(add(request))

    app = FastAPI() if layout == "added" else Starlette()
    app.add_route("/{keys}", grouped if layout == "grouped" else add)
    if layout == "wrapped":
        return ShardMiddleware(app, shop.shards)
    if layout == "mounted":
        inner, app = app, Starlette()
        app.mount("/", inner)
        app.add_middleware(BaseHTTPMiddleware, dispatch=lambda request, call_next: call_next(request))
    app.add_middleware(ShardMiddleware, shards=shop.shards, key=key_from_query("key"))
    return app


async def queued(shop, call):
    before, task = shop.shards._objects.store.waiting_turns, asyncio.create_task(call)
    await until(lambda: shop.shards._objects.store.waiting_turns > before)
    return task


@pytest.mark.parametrize("layout", ["added", "wrapped", "mounted", "grouped"])
async def each_error_gets_its_response_and_only_the_log_names_the_database(layout, caplog):
    async with opened() as shop, calling(application(shop, layout)) as client:
        shop.holding = {"commit"}
        for code in (*STATUSES, "TURN_CANCELLED", "OUTCOME_UNKNOWN"):
            caplog.clear()
            asking = asyncio.create_task(client.get("/a"))
            shop.fail(await shop.held(), code)
            answer = await asking
            if code in STATUSES:
                assert (answer.status_code, answer.json()["reason"]) == (STATUSES[code], code)
            else:
                assert_unknown(answer)
            assert answer.headers["content-type"] == "application/problem+json"
            assert "leasehold-shard" not in answer.headers and "db.invalid" not in answer.text
            assert ("db.invalid" in caplog.text) == (code != "OVERLOADED")


async def f1_a_hand_over_refuses_a_waiting_request_as_not_run_only_if_it_has_not_entered():
    async with opened() as shop, calling(application(shop)) as client:
        running, finish = await shop.blocked()
        fresh, second_turn, keyed = [await queued(shop, client.get(path)) for path in ("/a", "/ba", "/a?key=a")]
        moving = await shop.begin_move()
        assert ((await fresh).status_code, (await fresh).headers["leasehold-shard"]) == (503, "0")
        assert_failure(await second_turn)
        finish()
        assert (await running, (await keyed).json(), (await moving).handed_over) == (1, [2], True)


async def f1_a_request_that_holds_the_shard_waits_for_half_the_grace_at_most():
    async with opened() as shop, calling(application(shop)) as client:
        running, _ = await shop.blocked()
        keyed = await queued(shop, client.get("/a?key=a"))
        moving = await shop.begin_move()
        shop.near_half_grace()
        assert_unknown(await keyed)
        with fails("TURN_CANCELLED"):
            await running
        await shop.end_move(moving)
        assert shop.row() is None


async def j10_a_missing_object_is_a_404_and_no_error_in_the_log(caplog):
    users, app = Kind("user", initial=int), FastAPI()
    greet = users.method(name="greet", must_exist=True)(lambda _: "hello")

    @app.get("/")
    async def route():
        return await greet.call("ann")

    async with rooms.opened(users) as shop, calling(ShardMiddleware(app, shop.shards)) as client:
        answer = await client.get("/")
    assert (answer.status_code, answer.json()["reason"], caplog.text) == (404, "NOT_FOUND", "")
