"""A room that lists its users, and echoes each message. It runs under any ASGI server."""

import leasehold.asgi
from fastapi import FastAPI, WebSocket

rooms = leasehold.Kind("room", initial=dict)


class Room(leasehold.Live[str]):
    def message(self, connection: leasehold.Connection[str], data: str | bytes) -> None:
        connection.send(data)


echoes = rooms.live(Room, max_message_bytes=4 * 1024 * 1024)
shards = leasehold.join(kinds=[rooms])
site = FastAPI()
app = leasehold.asgi.ShardMiddleware(site, shards)


@site.websocket("/rooms/{room}/socket")
async def socket(socket: WebSocket, room: str, user: str) -> None:
    await echoes.accept(room, socket, user)


@site.get("/rooms/{room}/users")
async def users(room: str) -> list[str]:
    return await echoes.use(room, lambda it: [connection.value for connection in it.connections])


@site.post("/rooms/{room}/news")
async def news(room: str) -> None:
    await echoes.use(room, lambda it: it.broadcast("news"))
