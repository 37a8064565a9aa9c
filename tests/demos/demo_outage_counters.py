"""A host of `make demo-outage` with objects: each call adds 1 to its key's counter. It keeps the same journal as the others."""

import argparse
import asyncio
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
parser.add_argument("--store", required=True)
options = parser.parse_known_args()[0]
journal = os.open("journal", os.O_WRONLY | os.O_APPEND)


def log(event: str, **fields: object) -> None:
    line = {"event": event, "at": time.monotonic(), "host": options.name, "pid": os.getpid()} | fields
    os.write(journal, json.dumps(line).encode() + b"\n")


class Handler(leasehold.Handler[None]):
    async def on_assigned(self, lease: leasehold.Lease) -> None:
        for event in ("assigned", "loaded"):
            log(event, shard=lease.shard, epoch=lease.epoch)

    async def on_revoked(self, lease: leasehold.Lease, state: None) -> None:
        log("revoked", shard=lease.shard, epoch=lease.epoch)

    async def on_lost(self, lease: leasehold.Lease, why: leasehold.Lost) -> None:
        log("lost", shard=lease.shard, epoch=lease.epoch, why=why)


shards = leasehold.join(options.managers, handler=Handler(), name=options.name, address=f"{options.ip}:{PORT}", store=options.store)
counters = shards.objects("counter", initial=int)


async def count(scope: Message, _receive: object, send: Callable[[Message], Awaitable[None]]) -> None:
    async with counters.open(dict(scope["headers"])[b"leasehold-key"].decode()) as counter:
        counter.state += 1
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body"})


async def main() -> None:
    application = ShardMiddleware(count, shards, key=key_from_header())
    server = uvicorn.Server(uvicorn.Config(application, options.ip, PORT, ws="none", lifespan="off", log_level="warning"))
    serving, settled = asyncio.create_task(server.serve()), False
    async with shards:
        while not serving.done():
            at = time.monotonic()
            if shards.held():
                log("admits", at=at)
            if shards.settled and not settled:
                settled = True
                log("settled")
            await asyncio.sleep(TICK_S)


asyncio.run(main())
