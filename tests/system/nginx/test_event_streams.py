"""The examples and the manual's sample send each event at once, also behind nginx's defaults.

tests/docs checks that every other sample has the same header.
"""

import contextlib
import json

import pytest

from system.nginx.proxies import start_nginx
from testbed.calls import call, send
from testbed.clusters.units import LocalUnits
from testbed.pages import block
from testbed.paths import LANGUAGES, PYTHON, ROOT, example

PAGE = "docs/objects/tasks.md"
# The model says one word, and then thinks for ever.
PROGRAM = """
import asyncio, contextlib, dataclasses, json, os
import fastapi, leasehold, uvicorn
from fastapi.responses import StreamingResponse
from leasehold import Turn
from leasehold.asgi import ShardMiddleware

async def model(prompt):
    yield "first"
    await asyncio.Event().wait()

app = fastapi.FastAPI()
{samples}

@app.post("/")
async def begin():
    return await ask.call("ann", "Why?")

app.add_middleware(ShardMiddleware, shards=leasehold.join(kinds=[chats]))
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]))
"""


def behind_nginx(units: LocalUnits, *command: object) -> str:
    unit = units.up("a", "--", *command).await_ready()
    return start_nginx(units, unit.public).address


def first_event(address: str, path: str) -> dict[str, object]:
    with contextlib.closing(send(address, f"GET {path}")) as stream:
        events = (json.loads(it.removeprefix(b"data:")) for it in stream.getresponse() if it.startswith(b"data:"))
        return next(filter(None, events))


@pytest.mark.slow
@pytest.mark.parametrize("language", LANGUAGES)
def test_the_ledger_of_the_bank_is_not_held_back(units: LocalUnits, language: str) -> None:
    address = behind_nginx(units, *example(language, "bank"))
    assert call(address, "POST /accounts/ann/transfers", {"to": "bob", "amount": 5}).status == 200
    assert first_event(address, "/accounts/ann/ledger")["amount"] == -5


@pytest.mark.slow
def test_the_events_of_the_conversation_are_not_held_back(units: LocalUnits) -> None:
    address = behind_nginx(units, "env", "-C", ROOT / "clients/python/examples", PYTHON, "-m", "conversation.server")
    assert call(address, "PUT /conversations/ann").status == 200
    assert first_event(address, "/conversations/ann/events")["type"] == "opened"


@pytest.mark.slow
def test_the_manuals_output_is_not_held_back(units: LocalUnits) -> None:
    samples = block(PAGE, "output=str") + block(PAGE, "StreamingResponse")
    program = units.folder / "sample.py"
    program.write_text(PROGRAM.format(samples=samples))

    address = behind_nginx(units, PYTHON, program)
    task = call(address, "POST /").value
    assert first_event(address, f"/chats/ann/answers/{task}")["value"] == "first"
