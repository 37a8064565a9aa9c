"""The shop of the examples, tested as its author would: on the testkit."""

import asyncio
from contextlib import aclosing
from datetime import timedelta
from pathlib import Path

import leasehold
import pytest
import shop
from fastapi.testclient import TestClient
from leasehold.asgi import ShardMiddleware
from leasehold.testkit import TestShards, without_manager
from shop.objects import CART_LIFE, KINDS, Order, carts, check_out, orders, restock, set_email, stock, take
from shop.server import app
from shop.worker import ship_orders

MINUTE = timedelta(minutes=1)
DDL = Path(shop.__file__).with_name("tables.sql").read_text()


@pytest.fixture
async def test():
    async with TestShards(kinds=KINDS, ddl=DDL) as test:
        await test.assign_all()
        await restock.call("tea", 10)
        yield test


async def a_cart_expires_after_its_last_change_and_gives_its_items_back(test):
    for _ in range(2):
        await take.call("tea", "ann", 2)
        await test.advance(CART_LIFE - MINUTE)
    assert (await stock.at("tea").read(), await carts.at("ann").read()) == (6, {"tea": 4})
    await test.advance(MINUTE)
    assert (await stock.at("tea").read(), await carts.at("ann").read()) == (10, {})


async def buyers_who_come_at_once_get_no_more_than_there_is(test):
    results = await asyncio.gather(*(take.call("tea", user, 3) for user in "abcd"), return_exceptions=True)
    await test.deliver()
    assert [result and result.code for result in results] == [None, None, None, "OUT_OF_STOCK"]
    assert [await carts.at(user).read() for user in "abcd"] == [{"tea": 3}] * 3 + [{}]


@pytest.mark.parametrize("stored", [True, False])
async def a_commit_without_an_answer_leaks_no_stock(test, stored):
    test.fail_next_commit(stored=stored)
    await take.call("tea", "ann", 2)
    await test.deliver()
    assert (await stock.at("tea").read(), await carts.at("ann").read()) == (8, {"tea": 2})
    assert test.sql("SELECT change FROM stock_ledger ORDER BY rowid") == [{"change": 10}, {"change": -2}]


async def the_ledger_adds_up_to_the_stock(test):
    await asyncio.gather(*(take.call("tea", user, 3) for user in "abcd"), return_exceptions=True)
    await test.deliver()
    await check_out.call("a")
    await test.advance(CART_LIFE)
    totals = test.sql("SELECT count(*) AS bookings, sum(change) AS pieces FROM stock_ledger WHERE item = ?", "tea")
    assert (totals, await stock.at("tea").read()) == ([{"bookings": 6, "pieces": 7}], 7)


async def an_email_address_belongs_to_one_customer_until_she_changes_it(test):
    await set_email.call("ann", "ann@example.org")
    with pytest.raises(leasehold.ConstraintViolated) as raised:
        await set_email.call("bob", "Ann@example.org")
    assert raised.value.constraint == "one_email"

    await set_email.call("ann", "anne@example.org")
    await set_email.call("bob", "Ann@example.org")
    assert test.sql("SELECT email FROM customers WHERE id = 'bob'") == [{"email": "ann@example.org"}]


async def a_worker_that_starts_again_ships_only_the_open_orders_and_they_never_expire(test, capsys):
    for user in ("ann", "bob"):
        await take.call("tea", user, 2)
        await test.deliver()
        order_id, worker = await check_out.call(user), asyncio.create_task(ship_orders())
        async with asyncio.timeout(30), aclosing(orders.at(order_id).watch()) as states:
            assert await anext(it async for it in states if it.shipped) == Order(user, {"tea": 2}, shipped=True)
        worker.cancel()
        await asyncio.wait([worker])
        assert capsys.readouterr().out == f"shipping {order_id}: {{'tea': 2}} to {user}\n"
    await test.advance(CART_LIFE)
    assert await stock.at("tea").read() == 6


def the_routes_answer_repeats_and_refusals():
    shards = leasehold.join("manager.invalid:1", name="shop", store="sqlite:unused", kinds=KINDS)
    with without_manager(shards, ddl=DDL) as test, TestClient(ShardMiddleware(app, shards)) as client:

        def add(count, key):
            return client.post(
                "/carts/ann/items", json={"item": "tea", "count": count}, headers={"Idempotency-Key": key}
            )

        client.post("/stock/tea", json={"count": 3})
        assert [add(2, "1").status_code, add(2, "1").status_code, add(-1, "2").status_code] == [202, 202, 422]
        assert add(2, "3").json().items() >= {"code": "OUT_OF_STOCK", "detail": "only 1 left"}.items()
        client.portal.call(test.deliver)
        assert (client.get("/stock/tea").json(), client.get("/carts/ann").json()) == (1, {"tea": 2})
        order_id = client.post("/carts/ann/checkout").json()
        client.portal.call(test.deliver)
        assert client.get(f"/orders/{order_id}").json() == {"user": "ann", "items": {"tea": 2}, "shipped": False}
        assert (client.post("/carts/ann/checkout").json()["code"], client.get("/orders/1").status_code) == (
            "EMPTY",
            404,
        )


def orders_are_listed_with_the_addresses_of_their_customers(monkeypatch):
    shards = leasehold.join("manager.invalid:1", name="shop", store="sqlite:unused", kinds=KINDS)
    with without_manager(shards, ddl=DDL) as test, TestClient(ShardMiddleware(app, shards)) as client:

        async def query(text):
            return test.sql(text)

        def order(user):
            client.post(f"/carts/{user}/items", json={"item": "tea", "count": 2})
            client.portal.call(test.deliver)
            order_id = client.post(f"/carts/{user}/checkout").json()
            client.portal.call(test.advance, MINUTE)
            return {"id": order_id, "customer": user, "pieces": 2, "shipped": False}

        monkeypatch.setattr(app.state, "query", query, raising=False)
        client.post("/stock/tea", json={"count": 4})
        client.put("/customers/ann", json={"email": "ann@example.org"})
        taken = client.put("/customers/bob", json={"email": "ann@example.org"})
        assert (taken.status_code, taken.json()["constraint"]) == (409, "one_email")

        expected = [order("ann") | {"email": "ann@example.org"}, order("bob") | {"email": None}]
        assert client.get("/orders").json() == expected
        assert client.get("/ledger").json()[0].items() >= {"item": "tea", "change": -2, "customer": "bob"}.items()
