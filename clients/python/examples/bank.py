"""Accounts that send each other money through an outbox. It needs fastapi, uvicorn and httpx2.

Usage: `bank.py MANAGERS ADDRESS STORE GATEWAY`, with a gateway that finds the key at `path:/accounts/{key}`. Then
`POST /accounts/alice/transfers` with `{"to":"bob","amount":5}` and an `Idempotency-Key`, and `GET /accounts/bob`.
It checks nobody's identity: a real bank would keep `/deposits` from its customers.
"""

import asyncio
import socket
import sys
from dataclasses import dataclass, field
from typing import Annotated, Any

import httpx2
import leasehold
import uvicorn
from fastapi import FastAPI, Header
from leasehold.asgi import ShardMiddleware
from pydantic import BaseModel, Field

DELIVERY_TIMEOUT_S = 10
Positive = Annotated[int, Field(strict=True, gt=0, lt=2**53)]


@dataclass
class Message:
    number: int
    to: str
    amount: int


@dataclass
class Account:
    balance: int = 1000
    sent: int = 0
    outbox: list[Message] = field(default_factory=list)
    received: dict[str, int] = field(default_factory=dict)  # The last number from each sender.


class Transfer(BaseModel):
    to: str = Field(pattern=r"^[A-Za-z0-9_-]{1,64}$")
    amount: Positive


class Deposit(BaseModel):
    sender: str = Field(alias="from", min_length=1, max_length=1024)
    number: Positive
    amount: Positive


def routes(shards: leasehold.Shards[None], gateway: httpx2.AsyncClient) -> FastAPI:
    async def deliver(key: str) -> None:
        """Sends the outbox in order. After a failure or a crash it runs again, here or at the next owner."""
        delivered = 0
        try:
            for message in (await accounts.read(key)).outbox:
                body = {"from": key, "number": message.number, "amount": message.amount}
                async with asyncio.timeout(DELIVERY_TIMEOUT_S):
                    (await gateway.post(f"/accounts/{message.to}/deposits", json=body)).raise_for_status()
                delivered = message.number
        finally:
            if delivered:
                async with accounts.open(key) as account:
                    account.state.outbox = [it for it in account.state.outbox if it.number > delivered]

    accounts = shards.objects("account", initial=Account, on_alarm=deliver)
    app = FastAPI()
    app.add_middleware(ShardMiddleware, shards=shards)

    @app.get("/accounts/{key}")
    async def show(key: str) -> Account:
        return await accounts.read(key)

    @app.post("/accounts/{key}/transfers")
    async def send(key: str, transfer: Transfer, idempotency_key: Annotated[str | None, Header()] = None) -> Any:
        async with accounts.open(key, idempotency_key=idempotency_key) as account:
            state = account.state
            if account.repeated:
                return account.result
            if state.balance < transfer.amount:
                account.result = {"accepted": False}
            else:
                # The debit, the message and the alarm are stored together, or not at all.
                state.balance -= transfer.amount
                state.sent += 1
                state.outbox.append(Message(state.sent, transfer.to, transfer.amount))
                account.alarm = accounts.now()
                account.result = {"accepted": True, "number": state.sent}
        return account.result

    @app.post("/accounts/{key}/deposits")
    async def receive(key: str, deposit: Deposit) -> None:
        async with accounts.open(key) as account:
            if deposit.number > account.state.received.get(deposit.sender, 0):
                account.state.balance += deposit.amount
                account.state.received[deposit.sender] = deposit.number

    return app


async def main(managers: str, address: str, store: str, gateway: str) -> None:
    # The port opens before the first shard comes, so that no caller is sent to a closed one.
    host, _, port = address.rpartition(":")
    listener = socket.create_server((host, int(port)), backlog=1024)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
    shards = leasehold.join(managers, address=address, store=store, service="bank")
    async with httpx2.AsyncClient(base_url=f"http://{gateway}", timeout=DELIVERY_TIMEOUT_S, trust_env=False) as client:
        config = uvicorn.Config(routes(shards, client), log_level="warning", timeout_graceful_shutdown=2)
        await uvicorn.Server(config).serve([listener])


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit("usage: bank.py MANAGERS ADDRESS STORE GATEWAY")
    asyncio.run(main(*sys.argv[1:]))
