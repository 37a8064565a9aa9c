"""Serves HTTPS with certs/app.pem. `GET /NAME` calls the object NAME, wherever that is."""

import os

import leasehold
import uvicorn
from app import KINDS, add
from leasehold.asgi import ShardMiddleware
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route


async def count(request: Request) -> JSONResponse:
    return JSONResponse(await add.call(request.path_params["name"]))


app = ShardMiddleware(Starlette(routes=[Route("/{name}", count)]), leasehold.join(kinds=KINDS))
host, port = os.environ["HOST"], int(os.environ["PORT"])
uvicorn.run(app, host=host, port=port, ssl_certfile="certs/app.pem", ssl_keyfile="certs/app.key", log_level="warning")
