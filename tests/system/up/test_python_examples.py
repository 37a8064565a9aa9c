"""Each Python example of objects runs under `dev` and `up` without arguments."""

import contextlib
import json

import pytest

from system.up.test_dev import Dev
from testbed.calls import call, send
from testbed.paths import PYTHON, ROOT
from testbed.stores.sql import Postgres
from testbed.waiting import wait_for


def use_bank(address):
    assert call(address, "POST /accounts/ann/transfers", {"to": "bob", "amount": 5}).status == 200
    wait_for("the deposit", lambda: call(address, "GET /accounts/bob").value["balance"] == 1005)


def use_shop(address):
    assert call(address, "POST /stock/tea", {"count": 3}).status == 200
    assert call(address, "GET /stock/tea").value == 3
    assert [it["change"] for it in call(address, "GET /ledger").value] == [3]

    email = {"email": "ann@example.org"}
    assert [call(address, f"PUT /customers/{it}", email).status for it in ("ann", "bob")] == [200, 409]
    assert call(address, "POST /carts/ann/items", {"item": "tea", "count": 2}).status == 202
    wait_for("the cart", lambda: call(address, "GET /carts/ann").value)
    assert call(address, "POST /carts/ann/checkout").status == 202
    [order] = wait_for("the order", lambda: call(address, "GET /orders").value)
    assert order.items() >= {"customer": "ann", "pieces": 2, "shipped": False, **email}.items()


def use_conversation(address):
    assert "<title>Agent</title>" in call(address, "GET /").text
    assert call(address, "PUT /conversations/ann").status == 200
    asked = call(address, "POST /conversations/ann/prompts", {"prompt": "Why?"})
    assert asked.status == 202
    with contextlib.closing(send(address, f"GET /conversations/ann/answers/{json.loads(asked.text)['id']}")) as stream:
        events = (json.loads(it.removeprefix(b"data:")) for it in stream.getresponse() if it.startswith(b"data:"))
        assert next(filter(None, events))["type"] == "item"


EXAMPLES = {"bank": use_bank, "shop.server": use_shop, "conversation.server": use_conversation}
DDL = {"shop.server": ROOT / "clients/python/examples/shop/tables.sql"}
RUN = ("--", "env", "-C", ROOT / "clients/python/examples", PYTHON, "-m")


@pytest.mark.slow
@pytest.mark.parametrize("module", EXAMPLES)
def test_an_example_runs_under_dev_without_arguments(folder, module):
    with Dev(folder) as dev:
        flags = ("--ddl", DDL[module]) if module in DDL else ()
        dev.start(*flags, *RUN, module)
        EXAMPLES[module](dev.address)


@pytest.mark.slow
@pytest.mark.parametrize("module", EXAMPLES)
def test_an_example_runs_under_up_without_arguments(units, module):
    if module in DDL:
        with contextlib.closing(Postgres(units.store)) as database:
            database.script(DDL[module].read_text())
    EXAMPLES[module](units.up("a", *RUN, module).await_ready().public)
