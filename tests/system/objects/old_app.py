"""A service on the Python package of 0.1.2, for beside_old_release.py. It takes the argument of app.py.

Its kind `room` has no methods. POST /turn takes `key`, and the optional `add`, `delete` and `once`, and answers
`{"n": N}`. GET /held is as in app.py. A catch-all route answers every other request with 200, and prints
`event caught PATH`.
"""

import asyncio
import json
import socket
import sys

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

assert not hasattr(leasehold, "Kind"), f"{leasehold.__file__} is not of the old release"


async def turn(request: Request) -> Response:
    steps = await request.json()
    async with rooms.open(steps["key"], idempotency_key=steps.get("once")) as room:
        if not room.repeated:
            room.state["n"] += steps.get("add", 0)
            room.result = room.state
            if steps.get("delete"):
                room.delete()
    return JSONResponse(room.result)


async def held(_: Request) -> Response:
    return JSONResponse([(lease.shard, lease.epoch) for lease in shards.held()])


async def catch_all(request: Request) -> Response:
    print("event caught", request.url.path, flush=True)
    return JSONResponse({"result": "welcome"})


async def main() -> None:
    routes = [("/turn", turn), ("/held", held), ("/{rest:path}", catch_all)]
    app = Starlette(routes=[Route(*it, methods=["GET", "POST"]) for it in routes])
    app.add_middleware(ShardMiddleware, shards=shards)
    async with shards:
        print("event joined", address, flush=True)
        await uvicorn.Server(uvicorn.Config(app, log_level="warning")).serve([listener])


options = json.loads(sys.argv[1])
listener = socket.create_server(("127.0.0.1", 0))
address = f"127.0.0.1:{listener.getsockname()[1]}"
shards = leasehold.join(options.pop("managers"), address=address, service="objects", **options)
rooms = shards.objects("room", initial=lambda: {"n": 0})
asyncio.run(main())
