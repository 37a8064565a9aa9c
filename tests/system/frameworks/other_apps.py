"""The room of app.py in Quart and in Litestar, as the page's table has them."""

import litestar
import quart
from app import echoes, shards
from leasehold.asgi import ShardMiddleware
from starlette.websockets import WebSocket

in_quart = quart.Quart(__name__)


@in_quart.websocket("/rooms/<room>/socket")
async def quart_route(room: str) -> None:
    await echoes.accept(room, quart.websocket, "ann")


@litestar.websocket("/rooms/{room:str}/socket")
async def litestar_route(socket: litestar.WebSocket, room: str) -> None:
    await echoes.accept(room, WebSocket(socket.scope, socket.receive, socket.send), "ann")


quart_app = ShardMiddleware(in_quart, shards)
litestar_app = ShardMiddleware(litestar.Litestar([litestar_route]), shards)
