"""The application that test_servers.py runs in a process of its own."""

import asyncio
import os
import signal
from contextlib import asynccontextmanager

import leasehold
from leasehold.asgi import ShardMiddleware
from sse_starlette import EventSourceResponse
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route


class Printing(leasehold.Handler):
    async def on_assigned(self, lease):
        pass

    async def on_revoked(self, lease, state):
        print("flushed", flush=True)

    async def on_lost(self, lease, why):
        print("lost", flush=True)


@asynccontextmanager
async def lifespan(_):
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, lambda: print("signalled", flush=True))
    yield
    print("shut down", flush=True)


async def show(_):
    async with shards.enter_shard(0):
        return JSONResponse(os.getpid())


async def events(_):
    async def endless():
        yield "first"
        await asyncio.Future()

    return EventSourceResponse(endless())


shards = leasehold.join("manager.invalid:1", name="a", handler=Printing(), socket=os.environ["HOLDER"])
app = ShardMiddleware(
    Starlette(routes=[Route("/", show), Route("/events", events)], lifespan=lifespan), shards, linger=0
)
