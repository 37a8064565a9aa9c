"""A shop with stock, carts that expire, orders, and a worker that ships them.

It needs fastapi and uvicorn. In the folder above this one, start any number of servers and one worker:

    python -m shop.server MANAGERS ADDRESS STORE
    python -m shop.worker MANAGERS STORE

Any server answers any request, so there is no gateway:

    curl ADDRESS/stock/tea --json '{"count":10}'
    curl ADDRESS/carts/ann/items -H 'Idempotency-Key: 1' --json '{"item":"tea","count":2}'
    curl ADDRESS/carts/ann
    curl ADDRESS/carts/ann/checkout -H 'Idempotency-Key: 2' -X POST
    curl ADDRESS/orders/ID
"""
