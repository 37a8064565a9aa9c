"""Clients of the MCP SDK. deployment.py describes their journal and their commands."""

import asyncio
import itertools
import json
import os
import sys
import time

import asyncpg
from mcp import Client, MCPError
from mcp.client.streamable_http import streamable_http_client

PLAN = json.loads(sys.argv[1])
JOURNAL = os.open(PLAN["journal"], os.O_WRONLY | os.O_APPEND)
# The mode of the protocol, and the pages of each call. A page takes 0.25 s, and half the grace is 5 s. A silent call asks
# for no progress, so its answer begins only when it has run: a gateway could repeat it unnoticed.
KINDS = {"streaming": ("auto", 8), "legacy": ("legacy", 3), "silent": ("auto", 5)}


def note(event: str, host: str, **fields: object) -> None:
    line = {"event": event, "at": time.monotonic(), "host": host, "pid": os.getpid(), **fields}
    os.write(JOURNAL, json.dumps(line).encode() + b"\n")


def connect(key: str, mode: str = "auto") -> Client:
    url = f"http://{PLAN['gateway']}/notebooks/{key}/mcp"
    return Client(streamable_http_client(url, keep_open_on_network_error=True), mode=mode)


async def call(client: Client, name: str, title: str, pages: int) -> None:
    silent, steps = name.startswith("silent"), []

    async def on_progress(progress: float, total: float | None, message: str | None) -> None:
        steps.append(progress)
        note("progress", name, value=title)

    note("sent", name, value=title)
    try:
        arguments = {"title": title, "pages": ["word"] * pages}
        result = await client.call_tool("add_note", arguments, progress_callback=None if silent else on_progress)
    except MCPError as error:
        note("failed", name, value=title, why=repr(error))
        return
    if result.is_error or steps != ([] if silent else list(range(1, pages + 1))):
        note("failed", name, value=title, why=f"{result.content} after the steps {steps}")
    else:
        note("acknowledged", name, value=title)


async def keep_calling(kind: str, key: str, stopping: asyncio.Event) -> None:
    mode, pages = KINDS[kind]
    async with connect(key, mode) as client:
        for number in itertools.takewhile(lambda _: not stopping.is_set(), itertools.count()):
            await call(client, f"{kind}-{key}", f"{kind}-{key}/{number}", pages)


async def read(key: str) -> list[str]:
    async with connect(key) as client:
        return (await client.call_tool("search", {"word": "word"})).structured_content["result"]


async def main() -> None:
    database, stopping, commands = await asyncpg.connect(PLAN["database"]), asyncio.Event(), asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    clients = list(itertools.product(KINDS, PLAN["keys"]))
    async with asyncio.TaskGroup() as group:
        running = [group.create_task(keep_calling(kind, key, stopping)) for kind, key in clients]
        async for line in commands:
            command = json.loads(line)
            match command["do"]:
                case "clients":
                    value = {f"{kind}-{key}": key for kind, key in clients}
                case "stored":
                    value = [
                        title for (title,) in await database.fetch("SELECT title FROM note WHERE words IS NOT NULL")
                    ]
                case "stop":
                    stopping.set()
                    value = await asyncio.gather(*running)
                case "read":
                    value = [title for key in PLAN["keys"] for title in await read(key)]
            note("reply", "clients", id=command["id"], value=value)
        stopping.set()


asyncio.run(main())
