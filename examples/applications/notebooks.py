"""An MCP server whose notebooks are searched in memory and stored in PostgreSQL. It needs mcp and asyncpg.

Usage: `notebooks.py MANAGERS ADDRESS DATABASE_URL`, with `shard-manager dev --bare --key 'path:/notebooks/{key}'`.
Then connect a client to `/notebooks/alice/mcp` at the gateway.

- Set `stateless_http=True`, and route by a key that you choose. An MCP session would not survive a move.
- Make the grace twice as long as your longest call, and keep `route.call_deadline` above it. During a move, new calls
  for the shard wait until the running ones have finished.
- Turn off `subscriptions/listen`, which would delay every move by the whole grace.
- List the gateway's public name in the SDK's `transport_security`, because the server sees the caller's `Host` header.
"""

import asyncio
import socket
import sys
from dataclasses import dataclass, field

import anyio
import asyncpg
import leasehold
import uvicorn
from leasehold import Lease
from leasehold.asgi import ShardMiddleware, key_from_path
from mcp.server.mcpserver import Context, MCPServer
from starlette.requests import Request

SCHEMA = """SELECT pg_advisory_xact_lock(7470);
    CREATE TABLE IF NOT EXISTS note_shard (shard int PRIMARY KEY, epoch bigint NOT NULL, writer text NOT NULL);
    CREATE TABLE IF NOT EXISTS note (id bigserial PRIMARY KEY, epoch bigint, notebook text, title text, words text[]);
    CREATE INDEX IF NOT EXISTS note_notebook ON note (notebook)"""
ACQUIRE = """INSERT INTO note_shard AS old VALUES ($1, $2, $3) ON CONFLICT (shard) DO UPDATE SET epoch = $2, writer = $3
    WHERE old.epoch < $2 OR (old.epoch = $2 AND old.writer = $3) RETURNING shard"""
# FOR SHARE locks the shard's row, so a new owner cannot acquire the shard until this write has committed.
OWNER = "WITH owner AS (SELECT FROM note_shard WHERE shard = $1 AND epoch = $2 AND writer = $3 FOR SHARE)"
# A note has no words until it is indexed, so the table also shows the calls that were interrupted.
BEGIN = f"{OWNER} INSERT INTO note (epoch, notebook, title) SELECT $2, $4, $5 FROM owner RETURNING id"
SAVE = f"{OWNER} UPDATE note SET words = $5 FROM owner WHERE id = $4 RETURNING id"
LOAD = "SELECT id, title, words FROM note WHERE notebook = $1 AND words IS NOT NULL"


@dataclass
class Notebook:
    name: str
    notes: dict[int, tuple[str, set[str]]] = field(default_factory=dict)  # title and words, by id
    loaded: bool = False


@dataclass
class Notebooks(leasehold.Handler[dict[str, Notebook]]):
    pool: asyncpg.Pool

    async def on_assigned(self, lease: Lease) -> dict[str, Notebook]:
        await self.fenced(ACQUIRE, lease)
        return {}

    async def on_lost(self, lease: Lease, why: leasehold.Lost) -> None:
        print(f"lost {lease}: {why}", flush=True)

    async def add_note(self, title: str, pages: list[str], context: Context[None, Request]) -> int:
        """Indexes a note page by page, saves it, and returns its id."""
        lease, notebook = await self.open(context)

        note = await lease.write(self.fenced(BEGIN, lease, notebook.name, title))
        words: set[str] = set()
        for done, page in enumerate(pages, 1):
            await asyncio.sleep(0.25)  # Your slow work goes here, such as a call to a model.
            words.update(page.lower().split())
            await context.report_progress(done, len(pages))

        # The SDK cancels a tool whose caller has left. Shield this, so that a saved note also reaches memory.
        with anyio.CancelScope(shield=True):
            await lease.write(self.fenced(SAVE, lease, note, list(words)))
            notebook.notes[note] = title, words
        return note

    async def search(self, word: str, context: Context[None, Request]) -> list[str]:
        """Lists the titles of the notes that contain a word."""
        _, notebook = await self.open(context)
        return [title for title, words in notebook.notes.values() if word.lower() in words]

    async def open(self, context: Context[None, Request]) -> tuple[Lease, Notebook]:
        """The middleware has entered the notebook's shard, so a hand-over waits for this call."""
        request = context.request_context.request
        assert request is not None, "the server runs over HTTP"
        entry = request.state.entry
        name = request.path_params["key"]
        notebook = entry.state.setdefault(name, Notebook(name))
        if not notebook.loaded:
            for note, title, words in await self.pool.fetch(LOAD, name):
                notebook.notes[note] = title, set(words)
            notebook.loaded = True
        return entry.lease, notebook

    async def fenced(self, sql: str, lease: Lease, *values: object) -> int:
        """Runs a statement with the lease's shard, epoch and writer as $1, $2 and $3. No row means that it is fenced."""
        result: int | None = await self.pool.fetchval(sql, lease.shard, lease.epoch, lease.writer, *values)
        if result is None:
            recorded = await self.pool.fetchval("SELECT epoch FROM note_shard WHERE shard = $1", lease.shard)
            lease.fenced(recorded)
            raise leasehold.Fenced(recorded)
        return result


async def main(managers: str, address: str, database: str) -> None:
    host, _, port = address.rpartition(":")
    listener = socket.create_server((host, int(port)), backlog=1024)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)

    async with asyncpg.create_pool(database, min_size=1, command_timeout=30) as pool:
        await pool.execute(SCHEMA)
        notebooks = Notebooks(pool)
        # A subscription is a POST that never ends, so each move would wait out the grace for it.
        server = MCPServer("notebooks", subscriptions=False, log_level="WARNING")
        server.add_tool(notebooks.add_note)
        server.add_tool(notebooks.search)

        app = server.streamable_http_app(streamable_http_path="/notebooks/{key}/mcp", stateless_http=True, host=host)
        shards = leasehold.join(managers, address=address, handler=notebooks)
        app.add_middleware(ShardMiddleware, shards=shards, key=key_from_path("/notebooks/{key}", allow_slash=False))
        await uvicorn.Server(uvicorn.Config(app, log_level="warning")).serve([listener])


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit("usage: notebooks.py MANAGERS ADDRESS DATABASE_URL")
    asyncio.run(main(*sys.argv[1:]))
