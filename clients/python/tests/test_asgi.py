"""The middleware, under uvicorn."""

import asyncio
import json
import signal
from contextlib import asynccontextmanager

import pytest
from fastapi import FastAPI, Request, WebSocket
from fastapi.responses import StreamingResponse
from leasehold.asgi import ShardMiddleware, key_from_path
from leasehold.testkit import TestShards
from support import Recorder, join, scripted, until
from web import serving
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed, InvalidStatus


def application(shards, lifespan=None, **options):
    app = FastAPI(lifespan=lifespan)
    app.add_middleware(ShardMiddleware, shards=shards, key=key_from_path("/rooms/{key}"), patience=0, **options)

    @app.get("/rooms/{name}")
    async def show(request: Request):
        return request.state.entry.epoch

    @app.get("/rooms/{name}/{kind}")
    async def endless(kind: str):
        async def chunks():
            yield "first\n"
            await asyncio.Event().wait()

        return StreamingResponse(chunks(), media_type=f"text/{kind}")

    @app.get("/by-hand/{name}")
    async def by_hand(name: str):
        async with shards.enter(name) as entry:
            return entry.epoch

    @app.websocket("/rooms/{name}")
    async def echo(websocket: WebSocket):
        await websocket.accept()
        async for text in websocket.iter_text():
            await websocket.send_text(text)

    return app


async def get(server, path):
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(f"GET {path} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n".encode())
    head, body = (await reader.read()).decode().split("\r\n\r\n")
    writer.close()
    first, *fields = head.split("\r\n")
    return int(first.split()[1]), dict(field.split(": ", 1) for field in fields), body


async def a_refusal_becomes_the_response_of_the_rust_library():
    async with TestShards(Recorder(), 1) as test, serving(application(test.shards)) as server:
        status, headers, body = await get(server, "/rooms/a")
        assert (status, headers["retry-after"], headers["leasehold-shard"]) == (503, "1", "0")
        assert json.loads(body).items() >= {"reason": "SHARD_UNASSIGNED", "retry_after_ms": 50}.items()
        await test.assign(0)
        assert (await get(server, "/rooms/a"))[::2] == (200, "1")
        assert (await get(server, "/rooms/%ff"))[0] == 400
        await test.revoke(0)
        status, headers, body = await get(server, "/by-hand/a")
    assert (status, headers["leasehold-owner"], headers["leasehold-epoch"]) == (421, "other other.invalid:1", "2")
    assert headers["content-type"] == "application/problem+json" and "retry-after" not in headers
    assert json.loads(body)["detail"] == "shard 0 is owned by other at epoch 2; send the call to other.invalid:1"


async def a_hand_over_closes_websockets_and_new_ones_are_redirected(caplog):
    async with TestShards(Recorder(), 1) as test, serving(application(test.shards)) as server:
        url = f"ws://127.0.0.1:{server.port}/rooms/a"
        await test.assign(0)
        async with connect(url, proxy=None) as client:
            await client.send("hi")
            assert await client.recv() == "hi"
            assert (await test.revoke(0)).handed_over
            with pytest.raises(ConnectionClosed) as closed:
                await client.recv()
        assert closed.value.rcvd.code == 1012
        with pytest.raises(InvalidStatus) as refused:
            await connect(url, proxy=None)
        assert refused.value.response.status_code == 421
    assert not [record for record in caplog.records if record.exc_info]


@pytest.mark.parametrize("kind", ["event-stream", "plain"])
async def events_end_at_a_hand_over_and_other_streams_are_cut_at_a_loss(kind):
    async with TestShards(Recorder(), 1) as test, serving(application(test.shards)) as server:
        await test.assign(0)
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(f"GET /rooms/a/{kind} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n".encode())
        await reader.readuntil(b"first\n\r\n")
        if kind == "event-stream":
            assert (await test.revoke(0)).handed_over
        else:
            await test.lose(0)
        assert await reader.read() == (b"0\r\n\r\n" if kind == "event-stream" else b"")
        writer.close()


async def sigterm_drains_while_the_port_is_open_and_is_not_raised_again(monkeypatch):
    # After a SIGTERM it would end the streams of every later test.
    monkeypatch.setattr("sse_starlette.sse.AppStatus.should_exit", False)
    handler, raised_again = Recorder(), []

    @asynccontextmanager
    async def lifespan(_):
        handler.events.append(("startup", len(holder.lines)))
        yield
        handler.events.append("shutdown")

    previous = signal.signal(signal.SIGTERM, lambda *_: raised_again.append(True))
    try:
        async with scripted() as holder:
            shards = join(holder, handler)
            async with serving(application(shards, lifespan, linger=0.01)) as server:
                shard = shards.shard_of("a")
                holder.say(own={shard: 7})
                await until(shards.held)
                signal.raise_signal(signal.SIGTERM)
                await holder.claim(leave=True)
                assert (await get(server, "/rooms/a"))[::2] == (200, "7")
                holder.say(leaving={shard: 60_000})
                await holder.claim(have={})
                assert not server.should_exit
                holder.say(left=True)
                await server.task
    finally:
        signal.signal(signal.SIGTERM, previous)
    assert handler.events == [("startup", 0), ("assigned", shard, 7), ("revoked", shard, [7]), "shutdown"]
    assert not raised_again


async def lifespan_answers(app):
    asked, answers = asyncio.Queue(), []
    asked.put_nowait({"type": "lifespan.startup"})
    asked.put_nowait({"type": "lifespan.shutdown"})

    async def send(event):
        answers.append(event)

    await app({"type": "lifespan", "state": {}}, asked.get, send)
    return answers


async def a_failed_join_fails_the_start_after_the_shutdown_code_has_run():
    closed = []

    @asynccontextmanager
    async def lifespan(_):
        yield
        closed.append(True)

    async with scripted() as holder:
        holder.greetings = [{"type": "error", "code": "REJECTED", "message": "wrong cluster"}]
        answers = await lifespan_answers(application(join(holder), lifespan))
    assert answers == [{"type": "lifespan.startup.failed", "message": "leasehold cannot join: REJECTED: wrong cluster"}]
    assert closed


async def a_server_that_was_stopped_during_its_start_up_code_does_not_join():
    class Server:
        should_exit = False

        def handle_exit(self, *_):
            self.should_exit = True

    @asynccontextmanager
    async def lifespan(_):
        signal.raise_signal(signal.SIGTERM)
        yield

    previous = signal.signal(signal.SIGTERM, Server().handle_exit)
    try:
        async with scripted() as holder:
            holder.lets_go = True
            answers = await lifespan_answers(application(join(holder), lifespan))
            assert not holder.lines
    finally:
        signal.signal(signal.SIGTERM, previous)
    assert [answer["type"] for answer in answers] == ["lifespan.startup.complete", "lifespan.shutdown.complete"]


async def an_application_without_a_lifespan_joins_and_leaves_too():
    async def bare(scope, receive, send):
        assert scope["type"] == "http"

    async with scripted() as holder:
        holder.lets_go = True
        answers = await lifespan_answers(ShardMiddleware(bare, join(holder)))
        assert holder.sent("claim")[-1]["leave"]
    assert [answer["type"] for answer in answers] == ["lifespan.startup.complete", "lifespan.shutdown.complete"]
