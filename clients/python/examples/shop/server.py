"""The shop's routes. Methods trust their callers, so a real shop checks the user here."""

import os
import sys
from dataclasses import dataclass
from functools import partial
from typing import Annotated

import leasehold
import uvicorn
from fastapi import Body, FastAPI, Header, HTTPException
from leasehold.asgi import ShardMiddleware

from .database import Rows, query
from .objects import KINDS, Booking, Items, Order, carts, check_out, orders, restock, set_email, stock, take

Count = Annotated[int, Body(embed=True, gt=0)]
IdempotencyKey = Annotated[str | None, Header()]
Email = Annotated[str, Body(embed=True, max_length=254, pattern=r"^[^@\x00]+@[^@\x00]+$")]

# Orders that are not shipped yet come first. A guest has no row in `customers`.
ORDERS = """
    SELECT orders.id, orders.customer, customers.email, orders.pieces, orders.shipped
    FROM orders LEFT JOIN customers ON customers.id = orders.customer
    ORDER BY orders.shipped, orders.customer, orders.id LIMIT 100
"""
LEDGER = "SELECT item, change, customer, booked_at FROM stock_ledger ORDER BY booked_at DESC LIMIT 100"


@dataclass
class ListedOrder:
    id: str
    customer: str
    email: str | None
    pieces: int
    shipped: bool


app = FastAPI()


async def select(text: str) -> Rows:
    """`main` sets `app.state.query`, and a test sets its own."""
    rows: Rows = await app.state.query(text)
    return rows


@app.put("/customers/{user}")
async def register(user: str, email: Email) -> None:
    await set_email.call(user, email)


@app.post("/stock/{item}")
async def add_stock(item: str, count: Count, idempotency_key: IdempotencyKey = None) -> None:
    await restock.call(item, count, idempotency_key=idempotency_key)


@app.get("/stock/{item}")
async def show_stock(item: str) -> int:
    return await stock.at(item).read()


@app.post("/carts/{user}/items", status_code=202)
async def add_item(
    user: str, item: Annotated[str, Body()], count: Count, idempotency_key: IdempotencyKey = None
) -> None:
    await take.call(item, user, count, idempotency_key=idempotency_key)


@app.get("/carts/{user}")
async def show_cart(user: str) -> Items:
    return await carts.at(user).read()


@app.post("/carts/{user}/checkout", status_code=202)
async def buy(user: str, idempotency_key: IdempotencyKey = None) -> str:
    return await check_out.call(user, idempotency_key=idempotency_key)


@app.get("/orders/{order_id}")
async def show_order(order_id: str) -> Order:
    if not (order := await orders.at(order_id).read()).items:
        raise HTTPException(404, "there is no such order")
    return order


@app.get("/orders", response_model=list[ListedOrder])
async def list_orders() -> Rows:
    return await select(ORDERS)


@app.get("/ledger", response_model=list[Booking])
async def show_ledger() -> Rows:
    return await select(LEDGER)


def main(managers: str | None = None, address: str | None = None, store: str | None = None) -> None:
    """Without arguments, `shard-manager up` or `dev` says where to join and to listen."""
    shards = leasehold.join(managers, address=address, store=store, kinds=KINDS, service="shop")
    app.state.query = partial(query, store or os.environ["LEASEHOLD_STORE"])

    if address:
        host, port = address.rsplit(":", 1)
    else:
        host = os.environ["HOST"]
        port = os.environ["PORT"]
    app.add_middleware(ShardMiddleware, shards=shards)
    uvicorn.run(app, host=host, port=int(port))


if __name__ == "__main__":
    if len(sys.argv) not in (1, 4):
        sys.exit("usage: python -m shop.server [MANAGERS ADDRESS STORE]")
    main(*sys.argv[1:])
