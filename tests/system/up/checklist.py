"""Has all that 0.1.7's checklist asks of a service's code. `GET /visits/NAME` counts, and `GET /close/NAME` deletes."""

import os
import uuid
from dataclasses import dataclass, field

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route


@dataclass
class Visitor:
    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    visits: int = 0


visitors = leasehold.Kind("visitor", initial=Visitor, store_initial=True)


@visitors.method(must_exist=True)
def close(visitor: leasehold.Turn[Visitor]) -> None:
    visitor.delete()


async def visit(request: Request) -> JSONResponse:
    async with visitors.open(request.path_params["name"]) as visitor:
        visitor.state.visits += 1
    return JSONResponse({"visits": visitor.state.visits})


async def call_close(request: Request) -> JSONResponse:
    return JSONResponse(await close.call(request.path_params["name"]))


shards = leasehold.join(kinds=[visitors], service="shop", strict=True, shard_count=16)
app = ShardMiddleware(Starlette(routes=[Route("/visits/{name}", visit), Route("/close/{name}", call_close)]), shards)
host = os.environ["HOST"]
port = int(os.environ["PORT"])
uvicorn.run(app, host=host, port=port, ssl_certfile="certs/unit.pem", ssl_keyfile="certs/unit.key", log_level="warning")
