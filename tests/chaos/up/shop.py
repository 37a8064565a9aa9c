"""Releases of the example `shop` for `make demo NAME=up`. The last argument names one.

`extended` adds a read and a socket at the key's owner, and notes that a handler buffers and takes 5 s to flush.
`crashes` and `never-listens` join the cluster, and then do what they say.
"""

import asyncio
import json
import os
import sys

import asyncpg
import leasehold
import uvicorn
from fastapi import Request, WebSocket
from leasehold.asgi import ShardMiddleware, key_from_path
from shop.objects import KINDS, stock
from shop.server import app

FLUSH_S = 5


class Notes(leasehold.Handler):
    async def on_assigned(self, lease):
        return []

    async def on_revoked(self, lease, notes):
        if notes:
            await asyncio.sleep(FLUSH_S)
            database = await asyncpg.connect(json.loads(os.environ["LEASEHOLD_JOIN"])["store"], timeout=FLUSH_S)
            await database.execute("INSERT INTO notes SELECT unnest($1::text[])", notes, timeout=FLUSH_S)
            await database.close()

    async def on_lost(self, lease, why):
        print(f"the shop has lost {lease}: {why}", flush=True)


@app.post("/owned/{key}/notes")
async def note(key: str, request: Request) -> None:
    request.state.entry.state.append(key)


@app.get("/owned/{key}/stock")
async def show_stock(key: str) -> int:
    """From the owner's memory. The shop's own route reads by `at`, which asks the database."""
    return await stock.read(key)


@app.websocket("/owned/{key}/stock")
async def tell_stock(key: str, socket: WebSocket) -> None:
    await socket.accept()
    async for _ in socket.iter_text():
        await socket.send_json(await stock.read(key))


async def join_and(release: str) -> None:
    async with leasehold.join(kinds=KINDS, service="shop") as shards:
        print("the bad release has joined", flush=True)
        if release == "crashes":
            os._exit(1)
        await shards.run_until_signal()


def serve() -> None:
    shards = leasehold.join(kinds=KINDS, service="shop", handler=Notes())
    app.add_middleware(ShardMiddleware, shards=shards, key=key_from_path("/owned/{key}"))
    uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")


if __name__ == "__main__":
    if sys.argv[-1] == "extended":
        serve()
    else:
        asyncio.run(join_and(sys.argv[-1]))
