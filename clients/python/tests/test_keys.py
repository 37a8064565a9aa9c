"""The middleware reads the key that the gateway reads."""

import asyncio
import json
from pathlib import Path
from urllib.parse import quote

import pytest
from fastapi import FastAPI
from leasehold import asgi
from leasehold.asgi import ShardMiddleware, key_from_cookie, key_from_header, key_from_path
from leasehold.testkit import TestShards
from web import calling, key_on, serving

VECTORS = json.loads((Path(__file__).parents[3] / "tests/key-vectors.json").read_bytes())["vectors"]


def reader_of(source, **options):
    place, name = source.split(":")
    return getattr(asgi, f"key_from_{place}")(name, **options if place == "header" else {})


class Echo:
    """Answers with the key for which its middleware has entered a shard."""

    def __init__(self, shards):
        self.read = self.key = None
        self.app = ShardMiddleware(self._answer, shards, self._note_key)

    def _note_key(self, scope):
        self.key = self.read(scope)
        return self.key

    async def _answer(self, scope, receive, send):
        assert ("entry" in scope.get("state", {})) == (self.key is not None)
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": json.dumps(self.key).encode()})


@pytest.fixture
async def test():
    async with TestShards(shard_count=1) as test:
        test.lease, test.echo = await test.assign(0), Echo(test.shards)
        yield test


async def send(server, target, headers=()):
    """Sends the bytes as they are, which an HTTP client would not."""
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    fields = "".join(f"{name}: {value}\r\n" for name, value in headers)
    writer.write(f"GET {target} HTTP/1.0\r\n{fields}\r\n".encode())
    head, body = (await reader.read()).decode().split("\r\n\r\n")
    writer.close()
    status = int(head.split()[1])
    return status, json.loads(body) if status == 200 else body


@pytest.mark.parametrize("is_forwarded", [False, True])
async def the_middleware_finds_the_key_of_each_shared_vector(test, is_forwarded):
    async with serving(test.echo.app, lifespan="off") as server:
        for vector in VECTORS:
            test.echo.read = reader_of(vector["source"], **{} if is_forwarded else {"decode": False})
            headers = list(vector.get("headers", ()))
            if is_forwarded and vector.get("key") and vector["source"] != "header:Leasehold-Key":
                headers += [("Leasehold-Key", quote(vector["key"])), ("Leasehold-Member", test.lease.writer)]
            status, found = await send(server, vector.get("target", "/"), headers)
            if "invalid" in vector:
                assert status == 400 and vector["invalid"] in found, vector
            else:
                assert (status, found) == (200, vector["key"]), vector


@pytest.mark.parametrize("vector", [it for it in VECTORS if "root" in it], ids=lambda it: it["target"])
async def under_a_root_path_a_pattern_finds_the_same_key_with_the_root_and_without_it(test, vector):
    source, root, target = vector["source"], vector["root"], vector["target"]
    async with serving(test.echo.app, lifespan="off", root_path=root) as server:
        for pattern in (source, source.replace(":", f":{root}")):
            test.echo.read = reader_of(pattern)
            assert await send(server, target) == (200, vector["key"]), pattern


@pytest.mark.parametrize("pattern", ["/rooms/{key}", "/v1/rooms/{key}", "/api/v1/rooms/{key}"])
async def a_mounted_application_under_a_root_path_finds_its_key(test, pattern):
    outer, test.echo.read = FastAPI(), key_from_path(pattern)
    outer.mount("/v1", test.echo.app)
    async with serving(outer, lifespan="off", root_path="/api") as server:
        assert await send(server, "/v1/rooms/a") == (200, "a")


async def without_allow_slash_no_route_runs_for_a_part_of_the_key(test):
    app = FastAPI()
    app.get("/carts/{name}/items")(lambda name: name)
    app.add_middleware(ShardMiddleware, shards=test.shards, key=key_from_path("/carts/{key}", allow_slash=False))
    async with serving(app, lifespan="off") as server:
        assert await send(server, "/carts/alice/items") == (200, "alice")
        assert (await send(server, "/carts/alice%2Fitems"))[0] == 400


def a_direct_callers_own_header_is_still_decoded_by_default():
    assert key_from_header("X-Room")({"headers": [(b"x-room", b"a%2Fb")]}) == "a/b"


@pytest.mark.parametrize(
    ("cookies", "key"), [(b"xsid=1; sid=%C3%BC; sid=2", "ü"), (b'sid="a"', "a"), (b"other=1", None)]
)
def the_first_cookie_of_its_name_is_the_key(cookies, key):
    assert key_from_cookie("sid")({"headers": [(b"cookie", cookies)]}) == key


@pytest.mark.parametrize("is_nested", [False, True])
async def a_request_that_a_gateway_routed_by_another_key_does_not_run_and_a_direct_callers_header_is_ignored(is_nested):
    async with TestShards(shard_count=2) as test:
        member, echo = (await test.assign(0)).writer, Echo(test.shards)
        echo.read, mine, theirs = key_from_path("/carts/{key}"), key_on(test.shards, 0), key_on(test.shards, 1)
        async with calling(ShardMiddleware(echo.app, test.shards) if is_nested else echo.app, lifespan="off") as client:
            for in_path, in_header in ((mine, theirs), (theirs, mine), (mine, mine)):
                headers = {"leasehold-key": in_header, "leasehold-member": member}
                answer = await client.get(f"/carts/{in_path}", headers=headers)
                assert answer.status_code == (200 if in_path == in_header else 400)
            assert (await client.get(f"/carts/{mine}", headers={"leasehold-key": theirs})).json() == mine


@pytest.mark.parametrize("name", ["leasehold-key", "x-room"])
def a_key_header_that_is_repeated_unchanged_is_one_key(name):
    assert key_from_header(name)({"headers": [(name.encode(), b"a")] * 2}) == "a"
