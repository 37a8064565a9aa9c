"""The middleware serves only requests that are meant for this member, and says who answers."""

import pytest
from fastapi import FastAPI, Request, Response, WebSocket
from leasehold.asgi import ShardMiddleware, key_from_path, key_from_query
from leasehold.testkit import TestShards
from support import Recorder, join, joined, scripted
from web import calling
from websockets.asyncio.client import connect
from websockets.exceptions import InvalidStatus

MEMBER, PROBE = "leasehold-member", "/.well-known/leasehold-member"


def application(shards, seen):
    app = FastAPI()

    @app.get("/")
    async def show(request: Request):
        seen.append(request.headers.get(MEMBER))
        return Response(headers=request.query_params)

    @app.websocket("/")
    async def greet(websocket: WebSocket):
        await websocket.accept()
        await websocket.close()

    return ShardMiddleware(app, shards, key_from_query("room"))


async def only_requests_for_this_member_or_for_none_reach_the_application():
    seen = []
    async with joined() as (holder, shards), calling(application(shards, seen), lifespan="off") as client:
        for own, other in (("a", "b"), ("b", "a")):
            holder.say(member=own)
            await holder.claim()
            for path, meant, status in (
                (f"/?{MEMBER}=forged", own, 200),
                ("/", None, 200),
                ("/?room=1&room=2", own, 400),
                (f"{PROBE}?room=%ff", own, 204),
                (PROBE, other, 421),
                ("/", other, 421),
            ):
                answer = await client.get(path, headers={MEMBER: meant} if meant else {})
                assert (answer.status_code, answer.headers[MEMBER]) == (status, own)
                assert not {"leasehold-shard", "connection"} & set(answer.headers)
            assert answer.json()["reason"] == "WRONG_MEMBER"
        url = f"ws://127.0.0.1:{client.base_url.port}/"
        async with connect(url, proxy=None, additional_headers={MEMBER: "b"}) as socket:
            assert socket.response.headers[MEMBER] == "b"
        with pytest.raises(InvalidStatus, match="421"):
            await connect(url, proxy=None, additional_headers={MEMBER: "a"})
    assert seen == [None] * 4


async def a_process_that_has_not_joined_is_no_member():
    async with scripted() as holder, calling(application(join(holder), []), lifespan="off") as client:
        answer = await client.get("/", headers={MEMBER: "none"})
        assert (answer.status_code, answer.headers[MEMBER]) == (421, "none")
        answer = await client.get("/?room=1")
        assert (answer.status_code, answer.headers["leasehold-shard"]) == (503, "none")


async def a_gateway_hears_a_refusal_soon_whatever_the_patience():
    async with TestShards(Recorder(), 1) as test:
        app = ShardMiddleware(FastAPI(), test.shards, key_from_path("/*/{key}"), patience=3600)
        async with calling(app, lifespan="off") as client:
            own = (await client.get("/")).headers[MEMBER]
            assert (await client.post("/v1/a", headers={MEMBER: own})).headers["leasehold-shard"] == "0"


async def a_long_body_without_a_key_is_refused_unread_while_no_shard_is_served():
    async with TestShards(Recorder(), 1) as test, calling(application(test.shards, []), lifespan="off") as client:
        headers = {MEMBER: (await client.get("/")).headers[MEMBER], "expect": "100-continue"}
        headers["leasehold-expect"] = "added"
        assert (await client.get("/", headers=headers)).headers["leasehold-shard"] == "none"
        await test.assign(0)
        assert (await client.get("/", headers=headers)).status_code == 200


@pytest.mark.parametrize("root_path", ["", "/shop"])
async def only_successful_probes_are_left_out_of_the_access_log(caplog, root_path):
    app = FastAPI()
    app.get("/", status_code=204)(lambda: None)
    caplog.set_level("INFO", "uvicorn.access")

    async with (
        TestShards(Recorder(), 1) as test,
        calling(ShardMiddleware(app, test.shards), lifespan="off", root_path=root_path) as client,
    ):
        own = (await client.get(f"/?next={PROBE}")).headers[MEMBER]
        assert (await client.get(PROBE, headers={MEMBER: own})).status_code == 204
        await client.get(PROBE, headers={MEMBER: "another"})

    lines = [it.getMessage().partition(" - ")[2] for it in caplog.records if it.name == "uvicorn.access"]
    assert lines == [f'"GET {root_path}/?next={PROBE} HTTP/1.1" 204', f'"GET {root_path}{PROBE} HTTP/1.1" 421']
