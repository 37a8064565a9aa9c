"""The application of these tests. It gives `join` no address. Variables that begin with APP_ change what it does.

    GET /visits/NAME?sleep_ms=N   counts a visit in the object NAME, and blocks the process for so long in that turn
    GET /calls/NAME               counts one by a call; also as POST
    GET /slow?ms=N                answers after so long
    GET /visits/NAME/stream       sends one line, and then stays open
    GET /hang/HOW                 blocks the process: `now`, or in a `message` or an `alarm` of the object `poison`
    GET /subprocess               answers with the exit code of one that takes three seconds
    GET /task?who=NAME            starts a task with one try, whose first attempt ignores its signal and never ends
    GET /declare?kind=NAME        declares that kind, and stores an object of it
    GET any other path            describes the process and the request

With the argument `worker` it only calls the object `from-worker`.
"""

import asyncio
import contextlib
import os
import signal
import sys
import time
from pathlib import Path

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, StreamingResponse
from starlette.routing import Route


async def block(_key: str = "") -> None:
    time.sleep(3600)  # noqa: ASYNC251 - as an endless loop does


NAMES = os.environ.get("APP_KINDS", "visits").split(",")
KINDS = [leasehold.Kind(name, initial=int, on_alarm=block) for name in NAMES if name]
visits = KINDS[0] if KINDS else leasehold.Kind("unused", initial=int)


@visits.method
def add(count: leasehold.Turn[int]) -> int:
    count.state += 1
    return count.state


@visits.method
async def hang(_count: leasehold.Turn[int]) -> None:
    await block()


@visits.task(tries=1)
async def linger(task: leasehold.Task) -> None:
    print(f"attempt {task.attempt} has counted {await task.call(add)}", flush=True)
    while task.attempt == 1:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        print("the attempt is signalled", flush=True)


class Handler(leasehold.Handler):
    async def on_assigned(self, lease):
        if str(lease.shard) == os.environ.get("APP_POISON"):
            await asyncio.sleep(0.3)  # The other shards load meanwhile.
            if "APP_POISON_HANGS" in os.environ:
                await block()
            os._exit(1)

    async def on_revoked(self, lease, state):
        await asyncio.sleep(float(os.environ.get("APP_FLUSH_S", "0")))
        print(f"flushed shard {lease.shard}", flush=True)

    async def on_lost(self, lease, why):
        print(f"lost shard {lease.shard}: {why}", flush=True)


async def visit(request):
    # As with a thread pool that is used up, the request hangs and the loop goes on.
    while (stuck := os.environ.get("APP_STUCK_IF")) and Path(stuck).exists():
        await asyncio.sleep(0.1)
    async with visits.open(request.path_params["name"]) as count:
        count.state += 1
        time.sleep(int(request.query_params.get("sleep_ms", 0)) / 1000)  # noqa: ASYNC251 - as a breakpoint does
    return JSONResponse({"visits": count.state, "pid": os.getpid()})


async def call_add(request: Request) -> JSONResponse:
    return JSONResponse({"visits": await add.call(request.path_params["name"])})


async def slow(request):
    print("a slow request has begun", flush=True)
    await asyncio.sleep(int(request.query_params["ms"]) / 1000)
    return JSONResponse("done")


async def stream(_request: Request) -> StreamingResponse:
    async def lines():
        yield "open\n"
        await asyncio.Event().wait()

    return StreamingResponse(lines())


async def begin_to_hang(request: Request) -> JSONResponse:
    async with visits.open("poison") as turn:
        if request.path_params["how"] == "message":
            turn.send(hang, "poison")
        elif request.path_params["how"] == "alarm":
            turn.alarm = turn.now()
        else:
            await block()
    return JSONResponse("done")


async def start_task(request: Request) -> JSONResponse:
    async with visits.open(request.query_params["who"]) as turn:
        linger.start(turn)
    return JSONResponse("done")


async def run_subprocess(_request: Request) -> JSONResponse:
    process = await asyncio.create_subprocess_exec("sleep", "3")
    print("a subprocess has begun", flush=True)
    return JSONResponse(await process.wait())


async def describe(request):
    about = {"pid": os.getpid(), "path": request.url.path, "key": request.headers.get("Leasehold-Key")}
    about |= {"client": request.client.host, "url": str(request.url), "login": request.headers.get("Authorization")}
    return JSONResponse(about | {"variables": dict(os.environ)})


def build() -> ShardMiddleware:
    if (crash := os.environ.get("APP_CRASHES_IF")) and Path(crash).exists():
        sys.exit("the application crashes")
    service = {"service": os.environ["APP_SERVICE"]} if "APP_SERVICE" in os.environ else {}
    stall_timeout = float(os.environ.get("APP_STALL_S", "10"))
    shards = leasehold.join(kinds=KINDS, handler=Handler(), stall_timeout=stall_timeout, **service)

    async def declare(request: Request) -> JSONResponse:
        async with shards.objects(request.query_params["kind"], initial=int).open("any") as turn:
            turn.state += 1
        return JSONResponse("done")

    routes = [
        Route("/declare", declare),
        Route("/visits/{name}", visit),
        Route("/calls/{name}", call_add, methods=["GET", "POST"]),
        Route("/visits/{name}/stream", stream),
        Route("/slow", slow),
        Route("/hang/{how}", begin_to_hang),
        Route("/task", start_task),
        Route("/subprocess", run_subprocess),
        Route("/{path:path}", describe, methods=["GET", "POST"]),
    ]
    return ShardMiddleware(Starlette(routes=routes), shards, open_paths=["/visits/open"])


def serve():
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, lambda number, _: os.write(1, f"got {signal.Signals(number).name}\n".encode()))
    host, port = (os.environ.get(f"APP_{name}", os.environ[name]) for name in ("HOST", "PORT"))
    uvicorn.run(build(), host=host, port=int(port), log_level="warning")


async def work():
    async with leasehold.connect(kinds=KINDS):
        print(f"the worker has counted {await add.call('from-worker')}", flush=True)
        await asyncio.sleep(float(os.environ.get("APP_STAYS_S", "0")))


if __name__ == "__main__":
    asyncio.run(work()) if sys.argv[1:] == ["worker"] else serve()
