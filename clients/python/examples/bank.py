"""Accounts that send each other money by messages. It needs fastapi and uvicorn.

Run `shard-manager dev -- python bank.py`, or the same under `up`. In a cluster that you start yourself, add
`MANAGERS ADDRESS STORE`. Then ask any executor: `POST /accounts/alice/transfers` with
`{"to":"bob","amount":5}` and an `Idempotency-Key`, `GET /accounts/bob`, or `GET /accounts/bob/ledger` for server-sent
events. The TypeScript and Rust banks can join the same cluster. It checks nobody's identity.
"""

import json
import os
import socket
import sys
from dataclasses import asdict, dataclass
from typing import Annotated

import leasehold
import uvicorn
from fastapi import FastAPI, Header
from fastapi.responses import StreamingResponse
from leasehold import Turn
from leasehold.asgi import ShardMiddleware
from pydantic import BaseModel, Field


@dataclass
class Account:
    balance: int = 1000
    last: int = 0  # The number of the ledger's last entry.


@dataclass
class Entry:
    other: str
    amount: int  # Negative for money that left.
    transfer: int  # The number of the entry in the sender's ledger.


accounts = leasehold.Kind("account", initial=Account)


def book(account: Turn[Account], entry: Entry) -> None:
    account.state.balance += entry.amount
    account.state.last = account.log("ledger", Entry).append(entry)


@accounts.method
def transfer(account: Turn[Account], to: str, amount: int) -> int:
    """The withdrawal and the message are stored together, or not at all."""
    if account.state.balance < amount:
        # The Rust bank's enum of refusals has this form in JSON.
        shortfall = {"InsufficientFunds": {"balance": account.state.balance}}
        raise leasehold.Rejected("the balance is too low", code="INSUFFICIENT_FUNDS", data=shortfall)
    number = account.state.last + 1
    book(account, Entry(to, -amount, number))
    account.send(deposit, to, account.key, amount, number)
    return number


@accounts.method
def deposit(account: Turn[Account], sender: str, amount: int, number: int) -> None:
    book(account, Entry(sender, amount, number))


class Order(BaseModel):
    to: str = Field(pattern=r"^[A-Za-z0-9_-]{1,64}$")
    amount: int = Field(strict=True, gt=0, lt=2**32)


def routes(shards: leasehold.Shards[None]) -> FastAPI:
    app = FastAPI()
    app.add_middleware(ShardMiddleware, shards=shards)

    @app.get("/accounts/{key}")
    async def show(key: str) -> Account:
        return await accounts.at(key).read()

    @app.post("/accounts/{key}/transfers")
    async def send(key: str, order: Order, idempotency_key: Annotated[str | None, Header()] = None) -> dict[str, int]:
        return {"number": await transfer.call(key, order.to, order.amount, idempotency_key=idempotency_key)}

    @app.get("/accounts/{key}/ledger")
    async def follow(key: str, last_event_id: Annotated[str | None, Header()] = None) -> StreamingResponse:
        entries = await accounts.at(key).log("ledger", Entry).follow(after=last_event_id)
        events = (f"id: {cursor}\ndata: {json.dumps(asdict(entry))}\n\n" async for cursor, entry in entries)
        # Without the header, nginx holds events back.
        return StreamingResponse(events, media_type="text/event-stream", headers={"X-Accel-Buffering": "no"})

    return app


def main(managers: str | None = None, address: str | None = None, store: str | None = None) -> None:
    shards = leasehold.join(managers, address=address, store=store, service="bank", kinds=[accounts])

    # The port opens before the first shard comes, so that no caller is sent to a closed one.
    if address:
        host, port = address.rsplit(":", 1)
    else:
        host = os.environ["HOST"]
        port = os.environ["PORT"]
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.create_server((host, int(port)), family=family, backlog=1024)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
    uvicorn.Server(uvicorn.Config(routes(shards), log_level="warning", timeout_graceful_shutdown=2)).run([listener])


if __name__ == "__main__":
    if len(sys.argv) not in (1, 4):
        sys.exit("usage: bank.py [MANAGERS ADDRESS STORE]")
    main(*sys.argv[1:])
