"""The client of the model and of the payment provider, at PROVIDER_URL. It repeats nothing: the tasks do."""

import json
import os
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import httpx2
from leasehold import Rejected

# Loading certificates is slow, so all clients share them.
TLS = ssl.create_default_context()


@dataclass
class Answer:
    text: str
    price: int | None  # In dollars, if the model wants to buy something.


def client(idempotency_key: str) -> httpx2.AsyncClient:
    """An HTTP client for the provider. It needs no timeout, because each task has one."""
    url = os.environ["PROVIDER_URL"]
    headers = {"Idempotency-Key": idempotency_key}
    return httpx2.AsyncClient(base_url=url, headers=headers, timeout=None, verify=TLS, trust_env=False)


async def answer(context: list[str], idempotency_key: str, on_text: Callable[[str], Awaitable[None]]) -> Answer:
    text = ""
    async with client(idempotency_key) as http, http.stream("POST", "/answers", json={"context": context}) as response:
        async for line in response.raise_for_status().aiter_lines():
            part = json.loads(line)
            if "price" in part:
                return Answer(text, part["price"])
            text += part["text"]
            await on_text(part["text"])
    raise ConnectionError("the model's answer broke off")


async def charge(account: str, price: int, idempotency_key: str) -> str:
    """Returns the receipt."""
    async with client(idempotency_key) as http:
        response = await http.post("/payments", json={"account": account, "price": price})
    if response.status_code == 402:
        raise Rejected("the card was declined", code="DECLINED")  # This ends the task without another try.
    return str(response.raise_for_status().json()["receipt"])
