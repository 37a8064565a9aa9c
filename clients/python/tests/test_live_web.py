"""N5 and N6 with Starlette's sockets and event streams, behind the middleware and under uvicorn."""

import asyncio
import socket
import time
from contextlib import asynccontextmanager, suppress

import pytest
import uvicorn
from leasehold.asgi import ShardMiddleware, key_from_path
from live_boards import Board, boards, settle
from starlette.applications import Starlette
from starlette.responses import JSONResponse, StreamingResponse
from starlette.routing import Route, WebSocketRoute
from support import until
from web import client_of, serving
from websockets.asyncio.client import connect
from websockets.asyncio.server import serve
from websockets.exceptions import ConnectionClosed

either_middleware = pytest.mark.parametrize("key", [None, key_from_path("/{key}")], ids=["no key", "key"])
with_each_protocol = pytest.mark.parametrize("ws", ["websockets-sansio", "wsproto"])
MANUALS_SETTINGS = {"ws_ping_timeout": None, "ws_per_message_deflate": False, "ws_max_size": 1024 * 1024}
# The pings of a service that has kept their timeout. A healthy client must answer in time even on a busy machine.
PINGS = {"ws_ping_interval": 0.05, "ws_ping_timeout": 1}


class EventStream(asyncio.Queue):
    async def send(self, data):
        await self.put(f"data: {data}\n\n")

    async def close(self, code, reason):
        await self.put(f"event: close\ndata: {code}\n\n")
        await self.put(None)


def application(world):
    async def websocket(websocket):
        if "unaccepted" not in websocket.query_params:
            await websocket.accept()
        world.routes.append(asyncio.current_task())
        await world.live.accept(websocket.path_params["key"], websocket, websocket.query_params["name"])

    async def events(request):
        async def chunks():
            stream = EventStream(1)
            accepting = asyncio.create_task(world.live.accept(request.path_params["key"], stream, "reader"))
            try:
                while chunk := await stream.get():
                    yield chunk
            finally:
                accepting.cancel()

        return StreamingResponse(chunks(), media_type="text/event-stream")

    async def add(request):
        world.marks.append("route")
        await world.route_may_go_on.wait()
        await world.live.use(request.path_params["key"], lambda board: board.add("posted"))
        return JSONResponse(world.database.notes())

    async def create(request):
        key = world.test.shards.new_key()
        await world.live.use(key, lambda board: board.add("first"))
        return JSONResponse(world.database.notes(key))

    world.routes, world.route_may_go_on = [], asyncio.Event()
    world.route_may_go_on.set()
    routes = [WebSocketRoute("/{key}", websocket), Route("/{key}", events), Route("/{key}", add, methods=["POST"])]
    return Starlette(routes=[*routes, Route("/", create, methods=["POST"])])


def instrumented(app, sent_at):
    """Wraps `receive` and `send`, as OpenTelemetry does. It notes when each type of event was last sent."""

    async def outer(scope, receive, send):
        async def noting(event):
            sent_at[event["type"]] = time.monotonic()
            await send(event)

        await app(scope, lambda: receive(), noting)

    return outer


@asynccontextmanager
async def served(key=None, model=Board, *, is_instrumented=False, **options):
    async with boards(model) as world:
        app = ShardMiddleware(application(world), world.test.shards, key=key)
        if is_instrumented:
            world.sent_at = {}
            app = instrumented(app, world.sent_at)

        settings = MANUALS_SETTINGS | options
        async with serving(app, lifespan="off", **settings) as server, client_of(server.port) as world.http:
            world.port = server.port
            yield world


def socket_of(world, name, **options):
    url = f"ws://127.0.0.1:{world.port}/a?name={name}"
    return connect(url, proxy=None, ping_interval=None, compression=None, max_size=None, **options)


async def rest_of(client):
    messages = []
    with suppress(ConnectionClosed):
        while True:
            messages.append(await client.recv())
    return messages, client.close_code


@asynccontextmanager
async def dead_client(world):
    """A client that has connected, and then neither reads nor answers."""
    plain = socket.socket()
    plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    plain.connect(("127.0.0.1", world.port))
    client = await socket_of(world, "dead", sock=plain)
    client.transport.pause_reading()
    try:
        await until(lambda: "connect dead" in world.marks)
        yield
    finally:
        client.transport.abort()
        await client.wait_closed()


@either_middleware
@with_each_protocol
async def n5_case_108_a_hand_over_answers_the_last_edit_and_closes_and_the_client_returns(key, ws, caplog):
    async with served(key, ws=ws) as world:
        async with socket_of(world, "ann") as ann:
            world.database.hold_commits()
            await ann.send("one")
            await until(lambda: world.database.held)
            moving = asyncio.create_task(world.test.revoke(0))
            await world.lease.ending()
            await settle()
            world.database.answer_commits()
            assert await rest_of(ann) == (["one"], 1012) and (await moving).handed_over

        await world.test.assign(0)
        async with socket_of(world, "ann&unaccepted") as ann:
            await ann.send("?")
            assert await ann.recv() == "one"
            assert (await world.http.post("/a")).json() == ["one", "posted"] and await ann.recv() == "posted"
            await world.test.lose(0)
            assert await rest_of(ann) == ([], 1012)
        await until(lambda: world.marks.count("disconnect ann") == 2)
    assert not [it for it in caplog.records if it.levelname in ("WARNING", "ERROR")]


@either_middleware
async def n5_a_websocket_carries_text_and_bytes_and_a_close_code(key):
    class Echo(Board):
        def message(self, connection, data):
            connection.send(data)

    async with served(key, Echo) as world, socket_of(world, "ann") as ann:
        for message in ("", b"", "é", b"\xff", bytes(512 * 1024 + 1)):
            await ann.send(message)
        assert await rest_of(ann) == (["", b"", "é", b"\xff"], 1009)


@either_middleware
async def n5_an_event_stream_hears_the_last_save_of_a_hand_over(key):
    async with served(key) as world, world.http.stream("GET", "/a") as stream:
        await until(lambda: "connect reader" in world.marks)
        world.database.hold_commits()
        world.connect("ann").send("one")
        await until(lambda: world.database.held)
        moving = asyncio.create_task(world.test.revoke(0))
        await world.lease.ending()
        await settle()
        world.database.answer_commits()
        assert await stream.aread() == b"data: one\n\nevent: close\ndata: 1012\n\n" and (await moving).handed_over


@either_middleware
async def n5_an_event_stream_whose_client_goes_leaves_the_list(key):
    async with served(key) as world:
        async with world.http.stream("GET", "/a"):
            await until(lambda: "connect reader" in world.marks)
        await until(lambda: "disconnect reader" in world.marks)
        assert await world.names() == []


async def n5_a_request_that_is_inside_its_shard_can_still_use_the_instance_in_a_hand_over():
    async with served(key_from_path("/{key}")) as world:
        await world.join("ann")
        world.route_may_go_on.clear()
        posting = asyncio.create_task(world.http.post("/a"))
        await until(lambda: "route" in world.marks)
        moving = asyncio.create_task(world.test.revoke(0))
        await until(lambda: "end" in world.marks)
        world.route_may_go_on.set()
        assert (await posting).json() == ["posted"] and (await moving).handed_over


@either_middleware
async def n5_case_113_a_route_that_is_cancelled_in_accept_has_its_disconnect(key):
    async with served(key) as world, socket_of(world, "ann") as ann, socket_of(world, "bob") as bob:
        world.database.hold_commits()
        await ann.send("one")
        await until(lambda: world.database.held and "connect bob" in world.marks)
        world.routes[0].cancel()
        await until(lambda: "disconnect ann" in world.marks)
        world.database.answer_commits()
        assert await bob.recv() == "one" and await world.names() == ["bob"] and (await rest_of(ann))[0] == []


@either_middleware
async def n5_a_request_that_a_gateway_routed_without_its_key_is_refused_with_4421(key, caplog):
    async with served(key) as world:
        headers = {"leasehold-member": world.test.shards._executor.membership.id}
        async with socket_of(world, "ann", additional_headers=headers) as ann:
            assert await rest_of(ann) == ([], 4421) and "--key" in ann.close_reason
        refused = await world.http.post("/a", headers=headers)
        assert (refused.status_code, refused.json()["reason"]) == (400, "INVALID_FIELD") and "--key" in refused.text
        assert caplog.text.count("--key") == 1 and "load" not in world.marks

        assert (await world.http.post("/a", headers=headers | {"leasehold-key": "a"})).json() == ["posted"]


async def n5_a_request_without_a_key_may_use_a_key_that_new_key_has_made_for_it():
    async with served() as world:
        headers = {"leasehold-member": world.test.shards._executor.membership.id}
        assert (await world.http.post("/", headers=headers)).json() == ["first"]


@with_each_protocol
@pytest.mark.parametrize("unread", [0, 10_000_000])
async def n6_case_115_a_dead_client_leaves_the_list_and_an_idle_one_stays(ws, unread):
    async with served(ws=ws, **PINGS) as world, socket_of(world, "idle"), dead_client(world):
        await world.live.use("a", lambda board: board.connections[1].send(bytes(unread)))
        await until(lambda: "disconnect dead" in world.marks)
        assert await world.names() == ["idle"]


@with_each_protocol
@pytest.mark.parametrize(("key", "is_instrumented"), [(None, False), (key_from_path("/{key}"), True)])
async def n6_paused_input_is_not_silence(ws, key, is_instrumented):
    async with (
        served(key, is_instrumented=is_instrumented, ws=ws, **PINGS) as world,
        socket_of(world, "ann", max_queue=None) as ann,
    ):
        world.database.hold_commits()
        notes = [letter * 300_000 for letter in "abcde"]
        sending = asyncio.create_task(send_all(ann, notes))
        await until(lambda: world.database.held)

        # Two clients that die one after the other show that the timeout of a ping has passed during the pause.
        for count in (1, 2):
            async with dead_client(world):
                await until(lambda count=count: world.marks.count("disconnect dead") == count)
        world.database.answer_commits()
        assert [await ann.recv() for _ in notes] == notes
        await sending


async def send_all(client, messages):
    for message in messages:
        await client.send(message)


@pytest.mark.parametrize("messages", [1, 2])
async def n6_a_reader_without_progress_does_not_hold_up_a_hand_over(messages):
    async with served(key_from_path("/{key}"), ws_ping_interval=None) as world, dead_client(world):
        for _ in range(messages):
            await world.live.use("a", lambda board: board.broadcast(bytes(10_000_000)))
        # The grace is a minute, and a write has longer than the test's patience too.
        assert (await world.test.revoke(0)).handed_over


async def warnings_with(caplog, **options):
    async with served(**options) as world, socket_of(world, "ann"), socket_of(world, "bob"):
        await until(lambda: {"connect ann", "connect bob"} <= set(world.marks))
    return [it.getMessage() for it in caplog.records if it.name == "leasehold" and it.levelname == "WARNING"]


@pytest.mark.filterwarnings("ignore:.*(websockets|ws_handler)")  # uvicorn's oldest protocol is deprecated.
@pytest.mark.parametrize("ws", ["websockets-sansio", "wsproto", "websockets"])
@pytest.mark.parametrize("is_instrumented", [False, True])
async def n6_one_warning_names_the_settings_that_uvicorns_defaults_lack(ws, is_instrumented, caplog):
    defaults = {name: getattr(uvicorn.Config(None, log_config=None), name) for name in MANUALS_SETTINGS}
    (warning,) = await warnings_with(caplog, is_instrumented=is_instrumented, ws=ws, **defaults)
    assert [name for name, value in MANUALS_SETTINGS.items() if f"{name}={value}" not in warning] == []


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({}, []),
        ({"ws_ping_timeout": 300}, []),
        ({"ws_ping_timeout": 20, "ws_ping_interval": None}, []),
        ({"ws_ping_timeout": 299}, ["ws_ping_timeout"]),
        ({"ws_per_message_deflate": True}, ["ws_per_message_deflate"]),
        ({"ws_max_size": 512 * 1024}, []),
        ({"ws_max_size": 512 * 1024 - 1}, ["ws_max_size"]),
        ({"ws_max_size": None}, ["ws_max_size"]),
    ],
)
async def n6_the_warning_names_only_a_setting_that_does_not_suit(options, named, caplog):
    warnings = await warnings_with(caplog, **options)
    assert [name for name in MANUALS_SETTINGS for warning in warnings if name in warning] == named


class LastWord(Board):
    def message(self, connection, data):
        connection.send(data)
        connection.close(4000)


@either_middleware
async def n6_the_close_frame_follows_the_last_message_by_100_ms(key):
    async with served(key, LastWord, is_instrumented=True) as world, socket_of(world, "ann") as ann:
        await ann.send("bye")
        assert await rest_of(ann) == (["bye"], 4000)
        assert world.sent_at["websocket.close"] - world.sent_at["websocket.send"] >= 0.099


async def n5_a_connection_of_the_package_websockets_is_heard_and_may_leave(caplog):
    async with boards(LastWord) as world:

        async def route(connection):
            await world.live.accept("a", connection, "ann")

        async with serve(route, "127.0.0.1", 0) as server:
            world.port = server.sockets[0].getsockname()[1]
            async with socket_of(world, "ann"):
                await until(lambda: "connect ann" in world.marks)
            await until(lambda: "disconnect ann" in world.marks)

            async with socket_of(world, "ann") as ann:
                await ann.send(b"bye")
                assert await rest_of(ann) == ([b"bye"], 4000)
    assert not [it for it in caplog.records if it.levelname in ("WARNING", "ERROR")]
