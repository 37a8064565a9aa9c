"""The middleware around a Django project, of which this module is the URL configuration."""

import asyncio
import threading
from contextlib import asynccontextmanager, suppress

import pytest
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.http import HttpResponse, StreamingHttpResponse
from django.urls import path
from leasehold import NotMine
from leasehold.asgi import ShardMiddleware, key_from_query
from leasehold.testkit import TestShards
from support import PATIENCE_S, Recorder, forever, until
from web import assert_failure, assert_unknown, calling, key_on


def blocking(request, numbers):
    for number in numbers:
        with settings.SHARDS.enter_shard(int(number)):
            pass
    return HttpResponse()


async def awaiting(request, numbers):
    for number in numbers:
        async with settings.SHARDS.enter_shard(int(number)):
            pass
    return HttpResponse()


def failing(request):
    with suppress(NotMine):
        blocking(request, "1")
    raise OSError("disk full")


async def hanging(request):
    request.scope["state"]["entry"].state.append("begun")
    try:
        await forever()
    finally:
        settings.SHARDS.handler.events.append("cancelled")


async def events(request):
    async def chunks():
        yield "first\n"
        await hanging(request)

    return StreamingHttpResponse(chunks(), content_type="text/event-stream")


async def turning(request):
    async with settings.CARTS.open(request.GET["cart"]) as cart:
        cart.state = float(request.GET["state"])
    return HttpResponse()


def late(request):
    settings.SHARDS.handler.events.append("view")
    return HttpResponse()


def slow_middleware(get_response):
    """It is a plain function, so Django runs it in a thread."""

    def call(request):
        events = settings.SHARDS.handler.events
        events.append("waiting")
        settings.GO_ON.wait(PATIENCE_S)
        try:
            return get_response(request)
        finally:
            events.append("returned")

    return call


urlpatterns = [path(f"{view.__name__}/<numbers>", view) for view in (blocking, awaiting)]
urlpatterns += [path(view.__name__, view) for view in (failing, hanging, events, turning, late)]
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["127.0.0.1"],
    LOGGING_CONFIG=None,
    MIDDLEWARE=["django.middleware.common.CommonMiddleware"],
)


@asynccontextmanager
async def project():
    async with TestShards(Recorder(), 2, grace=600) as test:
        settings.SHARDS = test.shards
        await test.assign(0)
        async with calling(ShardMiddleware(get_asgi_application(), test.shards, key_from_query("key"))) as client:
            yield test, client


@pytest.mark.parametrize("view", ["blocking", "awaiting"])
async def a_refusal_in_a_view_is_sent_and_is_not_logged_as_an_error(view, caplog):
    async with project() as (_, client):
        assert (await client.post(f"/{view}/0")).status_code == 200
        answer = await client.post(f"/{view}/1")
        assert (answer.status_code, answer.headers.get("leasehold-shard"), caplog.text) == (503, "1", "")
        assert_failure(await client.post(f"/{view}/01"))
        assert_failure(await client.post("/failing"))
        assert "NotMine" in caplog.text and "disk full" in caplog.text


async def an_objects_error_in_a_view_gets_its_response_and_only_a_500_is_logged_as_an_error(caplog):
    async with project() as (test, client):
        settings.CARTS = test.shards.objects("cart", initial=float)
        here, elsewhere = (f"/turning?cart={key_on(test.shards, shard)}&state=" for shard in (0, 1))
        test.fail_next_commit(stored=True)
        assert_unknown(await client.post(f"{here}1"))
        assert (await client.post(f"{elsewhere}1")).headers["leasehold-shard"] == "1"
        assert (await client.post("/turning?cart=")).status_code == 400
        assert "ERROR" not in caplog.text
        assert (await client.post(f"{here}nan")).json()["detail"].startswith("the object's state is")
        assert "JSON has no nan" in caplog.text


async def a_loss_cancels_the_view_though_it_has_its_own_task():
    async with project() as (test, client):
        waiting = asyncio.create_task(client.post("/hanging", params={"key": key_on(test.shards, 0)}))
        async with test.shards.enter_shard(0) as entry:
            await until(lambda: "begun" in entry.state)
        await test.lose(0)
        assert_unknown(await waiting)
        await until(lambda: "cancelled" in test.shards.handler.events)


@pytest.mark.parametrize("paused", [False, True])
async def a_view_behind_slow_middleware_in_a_thread_does_not_begin_after_the_lease(paused, monkeypatch):
    monkeypatch.setattr(settings, "MIDDLEWARE", [f"{__name__}.slow_middleware"])
    settings.GO_ON = threading.Event()
    async with project() as (test, client):
        events = test.shards.handler.events
        waiting = asyncio.create_task(client.post("/late", params={"key": key_on(test.shards, 0)}))
        await until(lambda: "waiting" in events)
        if paused:
            test.freeze()
        else:
            await test.lose(0)
        settings.GO_ON.set()
        assert_unknown(await waiting)
        await until(lambda: "returned" in events)
    assert "view" not in events


async def an_event_stream_ends_cleanly_before_the_flush():
    async with project() as (test, client), client.stream("GET", f"/events?key={key_on(test.shards, 0)}") as answer:
        assert (await test.revoke(0)).handed_over
        assert (await answer.aread(), test.shards.handler.events[1]) == (b"first\n", "cancelled")
