"""Under `shard-manager up`, the middleware serves only requests with a gateway's proof."""

import hmac
import json
from pathlib import Path

import leasehold
import pytest
from leasehold._http import proof
from leasehold.asgi import ShardMiddleware
from support import joined
from web import calling

VECTORS = json.loads((Path(__file__).parents[3] / "tests/proof-vectors.json").read_bytes())
PROOF = "leasehold-gateway-proof"


async def list_headers(scope, _receive, send):
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": b" ".join(name for name, _ in scope["headers"])})


@pytest.fixture(autouse=True)
def no_nonce_is_used(monkeypatch):
    monkeypatch.setattr(proof, "_laps", {})


@pytest.mark.parametrize("root_path", ["", "/api"])
async def proofs_are_judged_as_in_the_vectors_and_hidden_also_from_nested_middleware(root_path):
    async with joined() as (holder, shards):
        holder.say(member=VECTORS["member"], proof_keys=VECTORS["keys"])
        await holder.claim()
        app = ShardMiddleware(ShardMiddleware(list_headers, shards), shards)
        async with calling(app, lifespan="off", root_path=root_path) as client:
            for case in VECTORS["in_order"]:
                headers = {"leasehold-member": VECTORS["member"], PROOF: case["proof"]}
                answer = await client.request(case["method"], case["target"], headers=headers)
                assert answer.status_code == (200 if case["is_admitted"] else 421), case["name"]
                assert PROOF not in answer.text


@pytest.mark.parametrize("key_bytes", [0, 1, 63, 64, 65, 200])
def a_mac_is_that_of_the_standard_library_for_keys_and_messages_of_any_length(key_bytes):
    key = bytes(range(key_bytes))
    for message in (b"", b"a", bytes(range(256))):
        assert proof._signer(key).sign(message) == hmac.digest(key, message, "sha256").hex().encode()


async def under_up_only_open_paths_are_served_before_the_holder_has_sent_keys(monkeypatch):
    monkeypatch.setenv("LEASEHOLD_JOIN", json.dumps({"managers": "m:1", "address": "a:1", "protection_file": "/p"}))
    app = ShardMiddleware(list_headers, leasehold.join(), open_paths=["/metrics"])
    async with calling(app, lifespan="off") as client:
        statuses = [(await client.get(it)).status_code for it in ("/", "/metrics?a=b", "/metrics/a")]
    assert statuses == [403, 200, 403]


@pytest.mark.parametrize("paths", ["/metrics", ["metrics"], ["/static/*"], ["/a?b"], [1]])
async def open_paths_must_be_whole_paths(paths):
    async with joined() as (_, shards):
        with pytest.raises(ValueError, match="open_paths must be"):
            ShardMiddleware(list_headers, shards, open_paths=paths)
