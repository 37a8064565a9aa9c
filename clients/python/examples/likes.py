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
from fastapi import FastAPI, HTTPException, Response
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
    WHERE old.epoch < $2 OR (old.epoch = $2 AND old.writer = $3) RETURNING position"""
# The shard's row is the fence, and it takes writes only in the order of their positions. A sequence or a timestamp would
# not do: a lower number could commit later, and catching up would skip it.
ADD = """WITH next AS (UPDATE like_shard SET position = $4
        WHERE shard = $1 AND epoch = $2 AND writer = $3 AND position < $4 RETURNING position)
    INSERT INTO like_log SELECT $1, position, $2, $3, $5, $6 FROM next RETURNING true"""
# Uses up the position of a write whose outcome is unknown. This waits if that write is committing, and makes ADD refuse
# it if it arrives later.
CLOSE = """UPDATE like_shard SET position = greatest(position, $4)
    WHERE shard = $1 AND epoch = $2 AND writer = $3 RETURNING true"""
READ = "SELECT position, post, fan FROM like_log WHERE shard = $1 AND position > $2 ORDER BY position"
# How long a call waits for a shard that is moving.
PATIENCE_S = 2
DATABASE_TIMEOUT_S = 10


@dataclass
class Posts:
    fans: dict[str, set[str]] = field(default_factory=dict)
    position: int = 0  # How far the log has been read.
    last_sent: int = 0  # The position of the last write.
    unknown: bool = False  # That write got no answer. It may have landed, or may still land.
    writing: asyncio.Lock = field(default_factory=asyncio.Lock)


@dataclass
class Likes(leasehold.Handler[Posts]):
    pool: asyncpg.Pool
    load_time: float

    async def on_assigned(self, lease: Lease) -> Posts:
        position = await self.acquire(lease)
        posts = await self.on_prepare(lease.shard)
        posts.last_sent = position
        return posts

    async def on_prepare(self, shard: int) -> Posts:
        await asyncio.sleep(self.load_time)
        return await self.catch_up(shard, Posts())

    async def on_promoted(self, lease: Lease, state: Posts) -> Posts:
        state.last_sent = await self.acquire(lease)  # Acquire first: until then the last owner may still write.
        return await self.catch_up(lease.shard, state)

    async def on_lost(self, lease: Lease, why: leasehold.Lost) -> None:
        print(f"lost {lease}: {why}", flush=True)

    async def acquire(self, lease: Lease) -> int:
        """From here on the database refuses every earlier owner. Returns the last position that they used."""
        position: int | None = await self.pool.fetchval(ACQUIRE, lease.shard, lease.epoch, lease.writer)
        if position is None:
            raise leasehold.Fenced(await self.recorded_epoch(lease))
        return position

    async def add(self, lease: Lease, posts: Posts, post: str, fan: str) -> None:
        """The caller holds `posts.writing`."""
        await self.resolve(lease, posts)
        posts.last_sent += 1
        try:
            await self.write(lease, ADD, posts.last_sent, post, fan)
        except BaseException:  # A cancellation too.
            posts.unknown = True
            raise
        posts.fans.setdefault(post, set()).add(fan)
        posts.position = posts.last_sent

    async def resolve(self, lease: Lease, posts: Posts) -> None:
        """Finds out what became of an unknown write. The caller holds `posts.writing`."""
        if posts.unknown:
            await self.write(lease, CLOSE, posts.last_sent)  # Reading alone would miss a write that lands late.
            await lease.guard(self.catch_up(lease.shard, posts))
            posts.unknown = False

    async def write(self, lease: Lease, statement: str, *values: object) -> None:
        async def run() -> object:
            async with self.pool.acquire(timeout=DATABASE_TIMEOUT_S) as connection:
                return await connection.fetchval(statement, lease.shard, lease.epoch, lease.writer, *values)

        if not await lease.write(run()):
            lease.fenced(await self.recorded_epoch(lease))
            raise HTTPException(503, "the post has a new owner; try again")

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
            if posts.state.unknown:
                async with asyncio.timeout(DATABASE_TIMEOUT_S), posts.state.writing:
                    await likes.resolve(posts.lease, posts.state)
            return sorted(posts.state.fans.get(post, ()))

    @app.put("/likes/{post}/{fan}")
    async def add(post: str, fan: str) -> Response:
        """Liking twice is harmless, so a caller that gets no 200 may repeat the call."""
        async with shards.enter(post, PATIENCE_S) as posts:  # A hand-over waits for this block.
            async with asyncio.timeout(DATABASE_TIMEOUT_S), posts.state.writing:
                await likes.add(posts.lease, posts.state, post, fan)
            return PlainTextResponse(f"stored in {posts.lease}\n")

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
