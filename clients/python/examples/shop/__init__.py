"""A shop with stock, carts that expire, orders, and a worker that ships them.

It needs fastapi and uvicorn. In the folder above this one, start two servers and one worker:

    shard-manager dev -- python -m shop.server
    shard-manager dev run -- python -m shop.worker

`shard-manager up` runs the same commands, the second with `--worker`. In a cluster that you start yourself:

    python -m shop.server MANAGERS ADDRESS STORE
    python -m shop.worker MANAGERS STORE

Any server answers any request, so no request needs a key. Under `dev`, ADDRESS is 127.0.0.1:7491.

    curl ADDRESS/stock/tea --json '{"count":10}'
    curl ADDRESS/carts/ann/items -H 'Idempotency-Key: 1' --json '{"item":"tea","count":2}'
    curl ADDRESS/carts/ann
    curl ADDRESS/carts/ann/checkout -H 'Idempotency-Key: 2' -X POST
    curl ADDRESS/orders/ID
"""
