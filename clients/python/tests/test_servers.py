"""SIGTERM drains while the port is open, and then ends the server."""

import asyncio
import os
import signal
import socket
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from support import PATIENCE_S, scripted
from web import client_of

# Longer than a server takes to close its port once it has heard of a stop.
NOTICE_S = 0.3


@asynccontextmanager
async def started(command):
    async with scripted() as holder:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = listener.getsockname()[1]
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                *f"-B -m {command.format(listener.fileno())} served:app".split(),
                cwd=Path(__file__).parent,
                env=os.environ | {"HOLDER": holder.socket},
                pass_fds=[listener.fileno()],
                stdout=asyncio.subprocess.PIPE,
                start_new_session=True,
            )
        try:
            await holder.request("claim", 2)
            holder.say(own={"0": 7})
            await holder.claim(have={"0": 7}, loading=None)
            async with asyncio.timeout(PATIENCE_S), client_of(port) as client:
                yield holder, process, client
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
            await process.communicate()


async def drain(holder, process, client):
    await holder.claim(leave=True)
    await asyncio.sleep(NOTICE_S)
    assert (await client.get("/")).status_code == 200
    holder.say(leaving={"0": 60_000})
    await holder.claim(have={})
    holder.say(left=True)
    assert (await process.stdout.read(), await process.wait()) == (b"flushed\nshut down\n", 0)


async def uvicorn_ends_although_an_sse_starlette_stream_is_open():
    async with started("uvicorn --no-access-log --fd {}") as (holder, process, client), client.stream("GET", "/events"):
        process.terminate()
        await drain(holder, process, client)


@pytest.mark.parametrize(("workers", "kill"), [(0, os.kill), (1, os.kill), (1, os.killpg)])
async def hypercorn_serves_until_the_drain_has_ended(workers, kill):
    async with started(f"hypercorn --workers {workers} --bind fd://{{}}") as (holder, process, client):
        os.kill((await client.get("/")).json(), signal.SIGUSR1)
        assert await process.stdout.readline() == b"signalled\n"
        kill(process.pid, signal.SIGTERM)
        await drain(holder, process, client)
