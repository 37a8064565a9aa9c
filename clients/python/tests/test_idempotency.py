"""What an idempotency key keeps, and what happens when it is reused."""

import httpx2
import leasehold
import pytest
from leasehold import Kind, MethodError, NotRun, QuotaError
from leasehold._core.not_mine import no_shard
from leasehold.asgi import ShardMiddleware
from rooms import do, note, opened, raises, rooms, step
from starlette.responses import Response


def failing_once(error):
    errors = [error]

    def method(_):
        if errors:
            raise errors.pop()
        return "ran"

    return step(method)


@pytest.mark.parametrize(
    ("error", "code"),
    [
        *((NotRun(code, "later"), code) for code in ("STORE_UNAVAILABLE", "OVERLOADED")),
        (QuotaError("QUOTA_EXHAUSTED", "later", 1), "OVERLOADED"),
        (ExceptionGroup("", [NotRun("OVERLOADED", "later")]), "OVERLOADED"),
    ],
)
async def m2_a_passing_error_of_ours_is_not_kept(error, code):
    async with opened():
        number = failing_once(error)
        with raises(NotRun, code, "later"):
            await do.call("a", number, idempotency_key="1")
        assert await do.call("a", number, idempotency_key="1") == "ran"


@pytest.mark.parametrize("error", [NotRun("UNREACHABLE", "later"), no_shard("later")])
async def m2_a_method_that_found_no_owner_is_run_again_within_its_call(error):
    async with opened():
        assert await do.call("a", failing_once(error), idempotency_key="1") == "ran"


@pytest.mark.parametrize("error", [ConnectionError(), ExceptionGroup("", [NotRun("OVERLOADED", ""), KeyError()])])
async def m2_the_methods_own_error_is_kept(error):
    async with opened():
        number = failing_once(error)
        for _ in range(2):
            with raises(MethodError, "METHOD_ERROR"):
                await do.call("a", number, idempotency_key="1")


async def m2_arguments_that_differ_as_json_are_refused():
    async with opened():
        assert [await note.call("a", it, idempotency_key="1") for it in (1, 1.0)] == [1, 1]
        with raises(NotRun, "INVALID_ARGUMENT", "other arguments"):
            await note.call("a", True, idempotency_key="1")


def client_of(shop, work):
    async def app(scope, receive, send):
        await work()
        await Response()(scope, receive, send)

    transport = httpx2.ASGITransport(ShardMiddleware(app, shop.shards))
    return httpx2.AsyncClient(transport=transport, base_url="http://app", headers={"Idempotency-Key": "k"})


async def a3_the_testkit_refuses_a_requests_key_for_another_method_or_path():
    async def book():
        async with rooms.open("a", idempotency_key="k"):
            pass

    async with opened() as shop, client_of(shop, book) as client:
        requests = [("POST", "/pay"), ("POST", "/pay?again"), ("PUT", "/pay"), ("POST", "/refund")]
        assert [(await client.request(*it)).status_code for it in requests] == [200, 200, 400, 400]


async def a3_a_gateways_repeat_does_not_use_a_live_object():
    class Model(leasehold.Live): ...

    kind, used = Kind("k", initial=int), []
    live = kind.live(Model)
    async with opened(kind) as shop, client_of(shop, lambda: live.use("a", used.append)) as client:
        statuses = [(await client.post("/", headers=it)).status_code for it in ({}, {"Leasehold-Repeat": "1"})]
        assert (statuses, len(used)) == ([200, 504], 1)
