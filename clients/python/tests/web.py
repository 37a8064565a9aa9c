"""Runs an application under uvicorn, with a client for it."""

import asyncio
import itertools
import socket
from contextlib import asynccontextmanager

import httpx2
import uvicorn
from support import PATIENCE_S, until


@asynccontextmanager
async def serving(app, **options):
    server = uvicorn.Server(uvicorn.Config(app, log_config=None, timeout_graceful_shutdown=5, **options))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server.port = listener.getsockname()[1]
        server.task = asyncio.create_task(server.serve([listener]))
        await until(lambda: server.started)
        try:
            async with asyncio.timeout(PATIENCE_S):
                yield server
        finally:
            server.should_exit = True
            await server.task


def client_of(port):
    # Loading certificates is slow, and there is no TLS here.
    return httpx2.AsyncClient(base_url=f"http://127.0.0.1:{port}", trust_env=False, timeout=PATIENCE_S, verify=False)


@asynccontextmanager
async def calling(app, **options):
    async with serving(app, **options) as server, client_of(server.port) as client:
        yield client


def key_on(shards, shard):
    return next(key for key in map(str, itertools.count()) if shards.shard_of(key) == shard)


async def begin_move(test, lease):
    """Returns the task of a hand-over that has begun."""
    moving = asyncio.create_task(test.revoke(lease.shard))
    await lease.ending()
    return moving


def assert_unknown(answer):
    assert (answer.status_code, answer.headers.get("leasehold-outcome")) == (504, "unknown")
    assert answer.json().items() >= {"reason": "OUTCOME_UNKNOWN", "may_have_run": True}.items()


def assert_failure(answer):
    assert answer.status_code == 500
    assert not {"leasehold-shard", "leasehold-owner", "leasehold-epoch", "retry-after"} & set(answer.headers)
