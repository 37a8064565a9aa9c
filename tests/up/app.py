"""The application of these tests. It gives `join` no address. Variables that begin with APP_ change what it does.

    GET /visits/NAME?sleep_ms=N   counts a visit in the object NAME, and blocks the process for so long in that turn
    GET /slow?ms=N                answers after so long
    GET any other path            describes the process and the request

With the argument `worker` it only calls the object `from-worker`.
"""

import asyncio
import os
import signal
import sys
import time
from pathlib import Path

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

KINDS = [leasehold.Kind(name, initial=int) for name in os.environ.get("APP_KINDS", "visits").split(",") if name]
visits = KINDS[0] if KINDS else leasehold.Kind("unused", initial=int)


@visits.method
def add(count: leasehold.Turn[int]) -> int:
    count.state += 1
    return count.state


class Handler(leasehold.Handler):
    async def on_assigned(self, lease):
        if str(lease.shard) == os.environ.get("APP_POISON"):
            await asyncio.sleep(0.3)  # The other shards load meanwhile.
            os._exit(1)

    async def on_revoked(self, lease, state):
        await asyncio.sleep(float(os.environ.get("APP_FLUSH_S", "0")))
        print(f"flushed shard {lease.shard}", flush=True)

    async def on_lost(self, lease, why):
        print(f"lost shard {lease.shard}: {why}", flush=True)


async def visit(request):
    async with visits.open(request.path_params["name"]) as count:
        count.state += 1
        time.sleep(int(request.query_params.get("sleep_ms", 0)) / 1000)  # noqa: ASYNC251 - as a breakpoint does
    return JSONResponse({"visits": count.state, "pid": os.getpid()})


async def slow(request):
    print("a slow request has begun", flush=True)
    await asyncio.sleep(int(request.query_params["ms"]) / 1000)
    return JSONResponse("done")


async def describe(request):
    about = {"pid": os.getpid(), "path": request.url.path, "key": request.headers.get("Leasehold-Key")}
    return JSONResponse(about | {"variables": dict(os.environ)})


def serve():
    if (crash := os.environ.get("APP_CRASHES_IF")) and Path(crash).exists():
        sys.exit("the application crashes")
    service = {"service": os.environ["APP_SERVICE"]} if "APP_SERVICE" in os.environ else {}
    shards = leasehold.join(kinds=KINDS, handler=Handler(), **service)
    routes = [Route("/visits/{name}", visit), Route("/slow", slow), Route("/{path:path}", describe, methods=["GET", "POST"])]
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, lambda number, _: os.write(1, f"got {signal.Signals(number).name}\n".encode()))
    host, port = (os.environ.get(f"APP_{name}", os.environ[name]) for name in ("HOST", "PORT"))
    uvicorn.run(ShardMiddleware(Starlette(routes=routes), shards), host=host, port=int(port), log_level="warning")


async def work():
    async with leasehold.connect(kinds=KINDS):
        print(f"the worker has counted {await add.call('from-worker')}", flush=True)
        await asyncio.sleep(float(os.environ.get("APP_STAYS_S", "0")))


if __name__ == "__main__":
    asyncio.run(work()) if sys.argv[1:] == ["worker"] else serve()
