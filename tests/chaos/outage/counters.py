"""A host of `make demo NAME=outage` with objects: each call adds 1 to its key's counter. It keeps the same journal as the others."""

import argparse
import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware, key_from_header

from chaos.outage.notes import Notes

PORT = 8080

Message = dict[str, Any]

parser = argparse.ArgumentParser(description=__doc__)
for required in ("name", "ip", "managers"):
    parser.add_argument(required)
parser.add_argument("--store", required=True)
options = parser.parse_known_args()[0]
notes = Notes(options.name)
shards = leasehold.join(options.managers, handler=notes, name=options.name, address=f"{options.ip}:{PORT}", store=options.store)
counters = shards.objects("counter", initial=int)


async def count(scope: Message, _receive: object, send: Callable[[Message], Awaitable[None]]) -> None:
    async with counters.open(dict(scope["headers"])[b"leasehold-key"].decode()) as counter:
        counter.state += 1
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body"})


async def main() -> None:
    application = ShardMiddleware(count, shards, key=key_from_header())
    server = uvicorn.Server(uvicorn.Config(application, options.ip, PORT, ws="none", lifespan="off", log_level="warning"))
    async with shards:
        watching = asyncio.create_task(notes.watch(shards))
        await server.serve()
        watching.cancel()


asyncio.run(main())
