"""A shop with stock, carts that expire, orders, and a worker that ships them.

Its objects also keep three tables of its own: customers with a unique e-mail address, orders, and a ledger of the stock.

It needs fastapi and uvicorn. In the folder above this one, start two servers and one worker:

    shard-manager dev --ddl shop/tables.sql -- python -m shop.server
    shard-manager dev run -- python -m shop.worker

On PostgreSQL it needs asyncpg too. Create the tables with `psql "$DATABASE_URL" -f shop/tables.sql`. `shard-manager up`
then runs the same commands, the first without `--ddl` and the second with `--worker`. In a cluster that you start yourself:

    python -m shop.server MANAGERS ADDRESS STORE
    python -m shop.worker MANAGERS STORE

Any server answers any request, so no request needs a key. Under `dev`, ADDRESS is 127.0.0.1:7491.

    curl ADDRESS/customers/ann -X PUT --json '{"email":"ann@example.org"}'
    curl ADDRESS/customers/bob -X PUT --json '{"email":"Ann@example.org"}'    # 409, with the constraint's name
    curl ADDRESS/stock/tea --json '{"count":10}'
    curl ADDRESS/carts/ann/items -H 'Idempotency-Key: 1' --json '{"item":"tea","count":2}'
    curl ADDRESS/carts/ann
    curl ADDRESS/carts/ann/checkout -H 'Idempotency-Key: 2' -X POST
    curl ADDRESS/orders/ID
    curl ADDRESS/orders
    curl ADDRESS/ledger
"""
