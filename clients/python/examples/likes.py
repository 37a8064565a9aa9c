"""Likes of posts: read from memory, written to PostgreSQL. A shard is loaded while its owner still serves it, so a move
costs callers only the time to catch up. It needs fastapi, uvicorn and asyncpg.

Usage: `likes.py MANAGERS ADDRESS DATABASE_URL`. Then `PUT /likes/post-7/alice`, `GET /likes/post-7` and `GET /settled`.
`LIKES_LOAD_MS=2000` makes loading a shard as slow as that of a large one.
"""

import asyncio
import os
import socket
import sys
import tempfile
from dataclasses import dataclass, field

import asyncpg
import leasehold
import uvicorn
from fastapi import FastAPI, Response
from fastapi.responses import PlainTextResponse
from leasehold import Lease
from leasehold.asgi import ShardMiddleware

SCHEMA = """SELECT pg_advisory_xact_lock(7470);
    CREATE TABLE IF NOT EXISTS like_cluster (shard_count int NOT NULL, one bool PRIMARY KEY DEFAULT true);
    CREATE TABLE IF NOT EXISTS like_shard (shard bigint PRIMARY KEY, epoch bigint NOT NULL, writer text NOT NULL,
        position bigint NOT NULL DEFAULT 0);
    CREATE TABLE IF NOT EXISTS like_log (shard bigint, position bigint, epoch bigint, writer text, post text, fan text,
        PRIMARY KEY (shard, position))"""
COUNT = """INSERT INTO like_cluster AS old VALUES ($1) ON CONFLICT (one) DO UPDATE SET one = true
    WHERE old.shard_count = $1 RETURNING true"""
ACQUIRE = """INSERT INTO like_shard AS old VALUES ($1, $2, $3) ON CONFLICT (shard) DO UPDATE SET epoch = $2, writer = $3
    WHERE old.epoch < $2 OR (old.epoch = $2 AND old.writer = $3) RETURNING true"""
# The shard's row is the fence, and it numbers the writes in the order of their commits. A sequence or a timestamp would
# not do: a lower number could commit later, and catching up would skip it.
ADD = """WITH next AS (UPDATE like_shard SET position = position + 1
        WHERE shard = $1 AND epoch = $2 AND writer = $3 RETURNING position)
    INSERT INTO like_log SELECT $1, position, $2, $3, $4, $5 FROM next RETURNING true"""
READ = "SELECT position, post, fan FROM like_log WHERE shard = $1 AND position > $2 ORDER BY position"
# How long a call waits for a shard that is moving.
PATIENCE_S = 2


@dataclass
class Posts:
    fans: dict[str, set[str]] = field(default_factory=dict)
    position: int = 0  # How far the log has been read.


@dataclass
class Likes(leasehold.Handler[Posts]):
    pool: asyncpg.Pool
    load_time: float

    async def on_assigned(self, lease: Lease) -> Posts:
        await self.acquire(lease)
        return await self.on_prepare(lease.shard)

    async def on_prepare(self, shard: int) -> Posts:
        await asyncio.sleep(self.load_time)
        return await self.catch_up(shard, Posts())

    async def on_promoted(self, lease: Lease, state: Posts) -> Posts:
        await self.acquire(lease)  # Acquire first: until then the last owner may still write.
        return await self.catch_up(lease.shard, state)

    async def on_lost(self, lease: Lease, why: leasehold.Lost) -> None:
        print(f"lost {lease}: {why}", flush=True)

    async def acquire(self, lease: Lease) -> None:
        """From here on the database refuses every earlier owner."""
        if not await self.pool.fetchval(ACQUIRE, lease.shard, lease.epoch, lease.writer):
            raise leasehold.Fenced(await self.recorded_epoch(lease))

    async def catch_up(self, shard: int, posts: Posts) -> Posts:
        for position, post, fan in await self.pool.fetch(READ, shard, posts.position):
            posts.fans.setdefault(post, set()).add(fan)
            posts.position = position
        return posts

    async def recorded_epoch(self, lease: Lease) -> int:
        return int(await self.pool.fetchval("SELECT epoch FROM like_shard WHERE shard = $1", lease.shard))


def routes(shards: leasehold.Shards[Posts], likes: Likes) -> FastAPI:
    app = FastAPI()
    app.add_middleware(ShardMiddleware, shards=shards)  # Answers NotMine with 421 or 503, and drains on SIGTERM.

    @app.get("/likes/{post}")
    async def show(post: str) -> list[str]:
        async with shards.enter(post, PATIENCE_S) as posts:
            return sorted(posts.state.fans.get(post, ()))

    @app.put("/likes/{post}/{fan}")
    async def add(post: str, fan: str) -> Response:
        """Liking twice is harmless. A caller that gets no 200 repeats the call, which also brings memory up to date."""
        async with shards.enter(post, PATIENCE_S) as posts:  # A hand-over waits for this block.
            lease = posts.lease
            if not await lease.write(likes.pool.fetchval(ADD, lease.shard, lease.epoch, lease.writer, post, fan)):
                lease.fenced(await likes.recorded_epoch(lease))
                return PlainTextResponse("the post has a new owner; try again\n", 503)
            posts.state.fans.setdefault(post, set()).add(fan)
            return PlainTextResponse(f"stored in {lease}\n")

    @app.get("/settled")
    async def settled() -> Response:
        """A rollout waits for this before it stops the next process."""
        return Response(status_code=200 if shards.settled else 503)

    return app


async def main(managers: str, address: str, database: str) -> None:
    # The port opens before the first shard comes, so that no caller is sent to a closed one.
    host, _, port = address.rpartition(":")
    listener = socket.create_server((host, int(port)), backlog=1024)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
    async with asyncpg.create_pool(database, min_size=1) as pool:
        await pool.execute(SCHEMA)
        likes = Likes(pool, load_time=int(os.environ.get("LIKES_LOAD_MS", "0")) / 1000)
        async with leasehold.join(
            managers,
            address=address,
            handler=likes,
            service="likes",
            identity_file=os.path.join(tempfile.gettempdir(), f"likes-{address}.identity"),
            # Rows are stored by shard, so another shard count would not find them. The first start records the count.
            shard_count=await pool.fetchval("SELECT shard_count FROM like_cluster"),
        ) as shards:
            if not await pool.fetchval(COUNT, shards.shard_count):
                raise RuntimeError("the database belongs to a cluster with another shard count")
            config = uvicorn.Config(routes(shards, likes), log_level="warning", timeout_graceful_shutdown=PATIENCE_S)
            await uvicorn.Server(config).serve([listener])


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit("usage: likes.py MANAGERS ADDRESS DATABASE_URL")
    asyncio.run(main(*sys.argv[1:]))
