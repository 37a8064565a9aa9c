"""Prints a line with the error for each socket that would hear nothing."""

import asyncio

import litestar
from aiohttp.web import WebSocketResponse
from app import echoes, rooms
from channels.generic.websocket import AsyncWebsocketConsumer
from leasehold.testkit import TestShards


class Consumer(AsyncWebsocketConsumer):
    pass


async def main() -> None:
    async with TestShards(kinds=[rooms]) as test:
        await test.assign_all()
        for socket in (Consumer(), litestar.WebSocket({"type": "websocket"}), WebSocketResponse()):
            try:
                await echoes.accept("lobby", socket, "ann")
            except TypeError as error:
                print(error)


asyncio.run(main())
