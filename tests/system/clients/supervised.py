"""A service that joins first and opens its port afterwards, or runs under gunicorn. It answers with its process id.

PLAN is JSON with `managers`, `host`, `ports` and perhaps `name`. The journal is in the working directory. Callbacks
wait while a file `block-loads` or `block-flushes` is there.
"""

import asyncio
import json
import os
import time

import leasehold
import uvicorn
from fastapi import FastAPI
from leasehold import Lease
from leasehold.asgi import ShardMiddleware

plan = json.loads(os.environ["PLAN"])
port = plan["ports"][0]


def log(event: str, lease: Lease) -> None:
    line = {"event": event, "at": time.monotonic(), "host": str(port), "pid": os.getpid()}
    with open("journal", "a") as journal:
        journal.write(json.dumps(line | {"shard": lease.shard, "epoch": lease.epoch}) + "\n")


async def removed(path: str) -> None:
    while await asyncio.to_thread(os.path.exists, path):
        await asyncio.sleep(0.02)


class Handler(leasehold.Handler[None]):
    async def on_assigned(self, lease: Lease) -> None:
        log("assigned", lease)
        await removed("block-loads")
        log("loaded", lease)

    async def on_revoked(self, lease: Lease, state: None) -> None:
        log("revoked", lease)
        await removed("block-flushes")
        log("flushed", lease)

    async def on_lost(self, lease: Lease, why: leasehold.Lost) -> None:
        log("lost", lease)


options = {"address": f"{plan['host']}:{port}", "name": plan.get("name"), "grace": 600}
app = FastAPI()
app.add_middleware(ShardMiddleware, shards=leasehold.join(plan["managers"], handler=Handler(), **options))


@app.get("/")
async def process_id() -> int:
    return os.getpid()


if __name__ == "__main__":
    uvicorn.run(app, port=port, access_log=False)
