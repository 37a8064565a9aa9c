"""An agent service. Its answers are streamed, and go on through a reload of the page and through a deployment.

It needs fastapi, sse-starlette, uvicorn and httpx2. Run this in the folder above, and open http://127.0.0.1:7491:

    shard-manager dev -- python -m conversation.server

Ask it to buy something. It then waits a minute for your approval, and pays at a provider that fails twice.

`shard-manager up` runs the same command. In a cluster that you start yourself, add `MANAGERS ADDRESS STORE`.

The model and the payment provider are a mock, and each server starts its own. To count the calls of all, share one:

    python -m conversation.mock 127.0.0.1:7500
    PROVIDER_URL=http://127.0.0.1:7500 shard-manager dev -- python -m conversation.server
    curl 127.0.0.1:7500/calls

Read objects.py first.
"""
