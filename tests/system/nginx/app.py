"""The application behind both proxies. It keeps a record of each request, under the value of the header `X-Record`.

    /answer?status=N&header=NAME:VALUE&long_header=N&bytes=N&chunks&after=SECONDS
                             reads the body, and answers so; any path that is not listed here does the same
    /stream?length&buffered&heartbeat
                             sends one line, or one a second, until it is told to go on or its caller leaves
    /record/ID               the record of that request, or null
    /finish/ID, /break/ID    tell that stream to send its second line and end, or to break off
    /serves                  whether this process holds the shard of some key
    a WebSocket              sends each message back
"""

import asyncio
import hashlib
import json
import os
import time
from dataclasses import asdict, dataclass
from typing import Any
from urllib.parse import parse_qs

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware

LINE = b"data: one line\n\n"
# The value of `Record.body` if the request ended before its body did.
CUT = "cut"


@dataclass
class Record:
    method: str
    target: str
    version: str
    headers: list[tuple[str, str]]
    # The digest of the body, once it has ended.
    body: str | None = None
    caller_has_left: bool = False


def digest(body: bytes) -> str:
    return f"{len(body)} bytes, {hashlib.sha256(body).hexdigest()[:8]}"


class Application:
    def __init__(self, shards: leasehold.Shards[None]) -> None:
        self.shards = shards
        self.records: dict[str, Record] = {}
        self.orders: dict[str, asyncio.Future[str]] = {}

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        if scope["type"] == "lifespan":
            return

        match scope["path"].split("/")[1:]:
            case ["record", name]:
                record = self.records.get(name)
                await send_json(send, record and asdict(record))
            case ["finish" | "break" as order, name]:
                self.orders[name].set_result(order)
                await send_json(send, order)
            case ["serves"]:
                await send_json(send, await self.serves())
            case _:
                await self.serve(scope, receive, send)

    async def serves(self) -> bool:
        try:
            async with self.shards.enter("any", 0):
                return True
        except leasehold.NotMine:
            return False

    async def serve(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        headers = [(name.decode(), value.decode("latin-1")) for name, value in scope["headers"]]
        query = scope["query_string"].decode("latin-1")
        target = scope["raw_path"].decode("latin-1") + (f"?{query}" if query else "")
        options = parse_qs(query, keep_blank_values=True)

        name = dict(headers).get("x-record", "")
        others = [it for it in headers if it[0] != "x-record"]
        record = self.records[name] = Record(scope.get("method", "GET"), target, scope["http_version"], others)

        if scope["type"] == "websocket":
            await echo(receive, send)
            record.caller_has_left = True
            return

        record.body = await read_body(receive)
        if record.body == CUT:
            return

        if scope["path"] == "/stream":
            self.orders[name] = asyncio.get_running_loop().create_future()
            await stream(options, record, self.orders[name], receive, send)
        elif scope["path"] == "/silence":
            await receive()
            record.caller_has_left = True
        else:
            await answer(options, send)


async def read_body(receive: Any) -> str:
    body = bytearray()
    while (event := await receive())["type"] == "http.request":
        body += event["body"]
        if not event["more_body"]:
            return digest(body)

    return CUT


async def send_json(send: Any, value: object) -> None:
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": json.dumps(value).encode()})


async def answer(options: dict[str, list[str]], send: Any) -> None:
    def number(name: str, default: int) -> int:
        return int(options[name][0]) if name in options else default

    await asyncio.sleep(number("after", 0))
    time.sleep(number("block_ms", 0) / 1000)  # noqa: ASYNC251 - as a computation does

    body = bytes(number("bytes", 2))
    headers = [it.encode().split(b":", 1) for it in options.get("header", [])]
    if "long_header" in options:
        headers.append([b"x-long", b"a" * number("long_header", 0)])
    if "chunks" not in options:
        headers.append([b"content-length", b"%d" % len(body)])

    await send({"type": "http.response.start", "status": number("status", 200), "headers": headers})
    await send({"type": "http.response.body", "body": body})


async def stream(
    options: dict[str, list[str]], record: Record, order: asyncio.Future[str], receive: Any, send: Any
) -> None:
    headers = []
    if "length" in options:
        headers.append((b"content-length", b"%d" % (2 * len(LINE))))
    if "buffered" not in options:
        headers.append((b"x-accel-buffering", b"no"))

    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": LINE, "more_body": True})

    leaving = asyncio.create_task(receive())
    pause = 1 if "heartbeat" in options else None
    while True:
        await asyncio.wait([order, leaving], timeout=pause, return_when=asyncio.FIRST_COMPLETED)
        if order.done() or leaving.done():
            break
        await send({"type": "http.response.body", "body": LINE, "more_body": True})

    if leaving.done():
        record.caller_has_left = True
        return

    leaving.cancel()
    if order.result() == "break":
        raise RuntimeError("the test breaks this answer off")

    await send({"type": "http.response.body", "body": LINE})


async def echo(receive: Any, send: Any) -> None:
    await receive()
    await send({"type": "websocket.accept"})
    while (event := await receive())["type"] == "websocket.receive":
        await send({"type": "websocket.send", "text": event["text"]})


class AlsoBehindNginx(ShardMiddleware):
    """Asks only a gateway for its proof, because nginx and the tests call any path at this process's own port."""

    def _may_serve(self, scope: Any) -> bool:
        return b"leasehold-member" not in dict(scope["headers"]) or super()._may_serve(scope)


def main() -> None:
    shards = leasehold.join()
    application = AlsoBehindNginx(Application(shards), shards)

    # The server's own pings would find vanished callers, and keep quiet connections open, in place of the proxy.
    uvicorn.run(
        application, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning", ws_ping_interval=None
    )


if __name__ == "__main__":
    main()
