"""Counts visits in memory, as the pods of visits.yaml. It needs the leasehold wheel, fastapi and uvicorn.

A count starts again when its shard moves. clients/python/examples/likes.py shows how to keep state in a database.
"""

import os
from collections import Counter

import leasehold
import uvicorn
from fastapi import FastAPI, Response
from leasehold.asgi import ShardMiddleware

PORT = 8080
# How long a call waits for a shard that is moving.
PATIENCE_S = 2


class Visits(leasehold.Handler[Counter[str]]):
    async def on_assigned(self, lease: leasehold.Lease) -> Counter[str]:
        return Counter()

    async def on_lost(self, lease: leasehold.Lease, why: leasehold.Lost) -> None:
        print(f"lost {lease}: {why}", flush=True)


pod = os.environ["POD_NAME"]
ip = os.environ["POD_IP"]
shards = leasehold.join(
    os.environ["MANAGERS"],
    handler=Visits(),
    name=pod,
    address=f"[{ip}]:{PORT}" if ":" in ip else f"{ip}:{PORT}",
    stop_drain=float(os.environ["STOP_DRAIN_SECONDS"]),
    identity_file="/tmp/identity",
    join_token_file="/etc/leasehold/tokens/join",
    tls_ca_file="/etc/leasehold/tls/ca.crt",
    tls_cert_file="/etc/leasehold/tls/tls.crt",
    tls_key_file="/etc/leasehold/tls/tls.key",
    tls_server_name=os.environ["MANAGERS_TLS_NAME"],
)
app = FastAPI()
app.add_middleware(ShardMiddleware, shards=shards)  # Joins before the port opens, and drains on SIGTERM.


@app.get("/visits/{name}")
@app.post("/visits/{name}")
async def visit(name: str) -> dict[str, int | str]:
    async with shards.enter(name, PATIENCE_S) as entry:
        entry.state[name] += 1
        return {"visits": entry.state[name], "pod": pod}


@app.get("/livez")
async def live() -> Response:
    """Does not depend on the managers, because a restart would not bring them back."""
    return Response()


@app.get("/readyz")
async def ready() -> Response:
    """A rollout waits for this before it stops an old pod."""
    return Response(status_code=200 if shards.ready and shards.settled else 503)


uvicorn.run(app, host="::" if ":" in ip else "0.0.0.0", port=PORT, log_level="warning")
