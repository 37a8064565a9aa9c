"""A host of the row `poison-alarm`. It has objects, and appends what it does to `journal`.

`POST /arm` sets the alarm of its key. While the file `poison-KEY` exists, that key's callback sets its alarm again and
ends the process. Every other callback works for a while, and then counts a ring.
"""

import argparse
import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator
from datetime import timedelta

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware, key_from_header
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from chaos.outage.notes import Notes

PORT = 8080
# The poison strikes while its neighbours work.
POISON_S, WORK_S = 0.3, 1

parser = argparse.ArgumentParser(description=__doc__)
for required in ("name", "ip", "managers"):
    parser.add_argument(required)
options = parser.parse_known_args()[0]
notes = Notes(options.name)


async def ring(key: str) -> None:
    if os.access(f"poison-{key}", os.F_OK):
        async with bells.open(key) as bell:
            bell.alarm = bells.now()
        await asyncio.sleep(POISON_S)
        notes.log("crashing", value=key)
        os._exit(1)
    await asyncio.sleep(WORK_S)
    async with bells.open(key) as bell:
        bell.state["rings"] = bell.state.get("rings", 0) + 1
    notes.log("rang", value=key)


async def arm(request: Request) -> Response:
    async with bells.open(request.headers["leasehold-key"]) as bell:
        bell.alarm = bells.now() + timedelta(seconds=float(request.query_params["at"]) - time.monotonic())
    return Response()


async def name(_: Request) -> Response:
    return Response(options.name)


@contextlib.asynccontextmanager
async def lifespan(_: Starlette) -> AsyncIterator[None]:
    watcher = asyncio.create_task(notes.watch(shards))
    yield
    watcher.cancel()


address = f"{options.ip}:{PORT}"
shards = leasehold.join(options.managers, handler=notes, name=options.name, address=address, store="sqlite:bells.db")
bells = shards.objects("bell", initial=dict, on_alarm=ring)
routes = [Route("/arm", arm, methods=["POST"]), Route("/", name, methods=["GET", "POST"])]
notes.log("started")
application = ShardMiddleware(Starlette(routes=routes, lifespan=lifespan), shards, key=key_from_header())
uvicorn.run(application, host=options.ip, port=PORT, ws="none", log_level="warning")
