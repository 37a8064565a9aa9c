"""Ships each order. It holds no shards and serves no port. Run one: each worker sees every order."""

import asyncio
import sys

import leasehold

from .objects import KINDS, WAREHOUSE, finish, orders, warehouses


async def ship_orders() -> None:
    async for cursor, order_id in warehouses.at(WAREHOUSE).log("to-ship", str).follow():
        order = await orders.at(order_id).read()
        # After a crash here this happens again, so give a real carrier the id as an idempotency key.
        print(f"shipping {order_id}: {order.items} to {order.user}", flush=True)
        await finish.call(WAREHOUSE, cursor.number, order_id)


async def main(managers: str | None = None, store: str | None = None) -> None:
    async with leasehold.connect(managers, store=store, kinds=KINDS):
        await ship_orders()


if __name__ == "__main__":
    if len(sys.argv) not in (1, 3):
        sys.exit("usage: python -m shop.worker [MANAGERS STORE]")
    asyncio.run(main(*sys.argv[1:]))
