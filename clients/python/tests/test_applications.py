"""A whole application, which calls `join` when it is imported, is tested without a manager."""

import httpx2
import leasehold
import pytest
from fastapi import FastAPI, Request
from fastapi.testclient import TestClient
from leasehold.asgi import ShardMiddleware, key_from_path
from leasehold.testkit import without_manager
from support import Recorder, join, scripted, until

shards = leasehold.join("manager.invalid:1", name="a", handler=Recorder())
quotas = shards.quotas
app = FastAPI()
app.add_middleware(ShardMiddleware, shards=shards, key=key_from_path("/{key}"), patience=0)


@app.get("/{name}")
async def show(request: Request):
    async with quotas.reserve("jobs"):
        return request.state.entry.epoch


def each_test_client_starts_with_every_shard_under_a_higher_epoch():
    with without_manager(shards, 200) as test:
        test.define_quota("jobs", 1, slots=True)
        for epoch in (1, 3):
            with TestClient(app) as client:
                assert (len(shards.held()), client.get("/alice").json()) == (200, epoch)
                assert client.portal.call(test.revoke, shards.shard_of("alice")).handed_over
                assert client.get("/alice").status_code == 421
                with pytest.raises(ValueError, match="joined already"), without_manager(shards):
                    pass


async def a_client_without_a_lifespan_is_served_too_above_the_epochs_in_storage(monkeypatch):
    async def acquire(lease):
        if lease.shard != shards.shard_of("alice"):
            raise OSError("refused")
        if lease.epoch <= 7:
            raise leasehold.Fenced(7)

    monkeypatch.setattr(shards.handler, "loading", acquire)
    with without_manager(shards) as test:
        test.define_quota("jobs", 1)
        async with test, httpx2.AsyncClient(transport=httpx2.ASGITransport(app)) as client:
            assert (await client.get("http://test/alice")).json() == 9


async def shards_that_have_left_join_again_as_another_application():
    async with scripted() as holder:
        again, holder.lets_go = join(holder), True
        for _ in range(2):
            await until(lambda: all(writer.is_closing() for writer in holder.writers))
            holder.answers = 0
            async with again:
                holder.say(own={"3": 7})
                await until(again.held)
                with pytest.raises(RuntimeError, match="joined already"):
                    await again.__aenter__()
        assert len({hello["application"] for hello in holder.sent("hello")}) == 2
