"""A host of `make demo NAME=outage`: an ASGI service on the Python package, which appends what it does to `journal`.

A file `poison-N` in its working folder makes the load of shard N end the process. With `refuse-N` that load fails.
"""

import argparse
import asyncio
import contextlib
import json
import os
import time
from collections.abc import Awaitable, Callable
from typing import Any

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware, key_from_header

PORT = 8080
TICK_S = 0.1

Message = dict[str, Any]

parser = argparse.ArgumentParser(description=__doc__)
for required in ("name", "ip", "managers"):
    parser.add_argument(required)
parser.add_argument("--load", type=float, required=True, help="how many seconds a shard takes to load")
parser.add_argument("--serial", action="store_true", help="load one shard at a time")
parser.add_argument("--listen", help="listen on another address than the advertised one")
parser.add_argument("--advertise", help="advertise this name instead of the IP address")
parser.add_argument("--stop-drain", type=float, default=10, help="for how many seconds a stop drains")
options = parser.parse_args()
journal = os.open("journal", os.O_WRONLY | os.O_APPEND)
loader = asyncio.Lock() if options.serial else contextlib.nullcontext()


def log(event: str, lease: leasehold.Lease | None = None, **fields: object) -> None:
    line = {"event": event, "at": time.monotonic(), "host": options.name, "pid": os.getpid()} | fields
    if lease:
        line |= {"shard": lease.shard, "epoch": lease.epoch}
    os.write(journal, json.dumps(line).encode() + b"\n")


def fail_if_marked(lease: leasehold.Lease) -> None:
    if os.path.exists(f"poison-{lease.shard}"):
        log("crashing", lease)
        os._exit(1)
    if os.path.exists(f"refuse-{lease.shard}"):
        log("refusing", lease)
        raise ValueError("its data is damaged")


class Handler(leasehold.Handler[None]):
    async def on_assigned(self, lease: leasehold.Lease) -> None:
        log("assigned", lease)
        async with loader:
            # A crash comes in the middle, so it breaks off the loads that began with this one.
            await asyncio.sleep(options.load / 2)
            fail_if_marked(lease)
            await asyncio.sleep(options.load / 2)
        log("loaded", lease)

    async def on_revoked(self, lease: leasehold.Lease, state: None) -> None:
        log("revoked", lease)

    async def on_lost(self, lease: leasehold.Lease, why: leasehold.Lost) -> None:
        log("lost", lease, why=why)


address = f"{options.advertise or options.ip}:{PORT}"
shards = leasehold.join(options.managers, handler=Handler(), name=options.name, address=address, stop_drain=options.stop_drain)


async def watch() -> None:
    """Logs when this process settles, and each tick at which it admits calls."""
    settled = False
    while True:
        # The time is read first, so that a pause cannot make an admission look later than it was.
        at = time.monotonic()
        if shards.held():
            log("admits", at=at)
        if shards.settled and not settled:
            settled = True
            log("settled")
        await asyncio.sleep(TICK_S)


async def serve(
    scope: Message, receive: Callable[[], Awaitable[Message]], send: Callable[[Message], Awaitable[None]]
) -> None:
    """Answers with the host's name. `/events` is an endless stream of the times at which it was sent."""
    if scope["type"] == "lifespan":
        await receive()
        watcher = asyncio.create_task(watch())
        await send({"type": "lifespan.startup.complete"})
        await receive()
        watcher.cancel()
        await send({"type": "lifespan.shutdown.complete"})
    elif scope["path"] == "/events":
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-type", b"text/event-stream")]})
        while True:
            await send({"type": "http.response.body", "body": b"data: %f\n\n" % time.monotonic(), "more_body": True})
            await asyncio.sleep(TICK_S)
    else:
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": options.name.encode()})


log("started")
application = ShardMiddleware(serve, shards, key=key_from_header())
uvicorn.run(application, host=options.listen or options.ip, port=PORT, ws="none", log_level="warning")
