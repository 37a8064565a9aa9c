"""J11, X11: the owner's side of `objects migrate`, against a holder whose lines the test writes."""

import json
import uuid
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest
from leasehold import Codec, Kind
from pydantic import BaseModel
from test_call_link import RUN, answer, connected


@dataclass
class User:
    name: str = ""
    age: int = 0


def renamed(row):
    return {"name" if name == "nick" else name: value for name, value in sorted(row.items())}


@asynccontextmanager
async def migrating(row, migrate=None, initial=User, codec=None, method="#migrate", args=()):
    users = Kind("user", initial=initial, codec=codec, migrate=migrate, store_initial=True)
    async with connected(kind=users) as (second, _):
        second.send(RUN | {"run": 1, "kind": "user", "method": method, "args": json.dumps(args), "message": True})
        await answer(second, "load", 1, type="object", **({"version": 3, "json": row} if row else {"version": 0}))
        yield second


@pytest.mark.parametrize(
    ("row", "migrate", "stored"),
    [
        ('{"nick":"ann","later":[1]}', renamed, '{"name":"ann","age":0,"later":[1]}'),
        ('{"age":true}', lambda row: {"age": int(row["age"])}, '{"name":"","age":1}'),
    ],
)
async def j11_what_migrate_makes_is_committed_with_its_unknown_fields(row, migrate, stored):
    async with migrating(row, migrate) as second:
        await answer(second, "commit", 1, type="committed", version=4)
        [commit] = second.sent("commit")
        [run] = commit["runs"]
        assert (commit["json"], run["run"], run["outcome"]) == (stored, 1, '{"result":true}')
        second.send(RUN | {"run": 2, "epoch": 5})
        assert (await second.request("ran"))["run"] == 2


@pytest.mark.parametrize(("row", "migrate"), [(None, renamed), ('{"name": "a", "age": 1}', renamed)])
async def j11_a_missing_or_current_row_needs_no_commit(row, migrate):
    async with migrating(row, migrate) as second:
        assert ((await second.request("ran"))["outcome"], second.sent("commit")) == ('{"result":false}', [])


@pytest.mark.parametrize(
    ("migrate", "text"),
    [
        (lambda row: row["missing"], "KeyError"),
        (lambda row: {"age": "old"}, "state.age"),
        (lambda row: {"age": 12 * row["age"]}, "changes its own result"),
        (lambda row: {"name": "x" * 2**22}, "the limit is"),
    ],
)
async def j11_a_migration_that_would_spoil_the_row_is_refused(migrate, text):
    async with migrating('{"age":1}', migrate) as second:
        ran = await second.request("ran")
        assert (ran["code"], second.sent("commit")) == ("INVALID_STATE", []) and text in ran["message"]


@dataclass
class Ticket:
    id: str = field(default_factory=lambda: uuid.uuid4().hex)


class Tagged(BaseModel):
    tags: set[int] = set()


ONLY_NAME = Codec(encode=lambda name: {"name": name}, decode=lambda row: row["name"])
WITH_NONCE = Codec(encode=lambda name: {"name": name, "nonce": uuid.uuid4().hex}, decode=lambda row: row["name"])


async def x11_a_default_that_varies_is_stored_once():
    async with migrating("{}", initial=Ticket) as second:
        await answer(second, "commit", 1, type="committed", version=4)
        [commit] = second.sent("commit")
    assert len(json.loads(commit["json"])["id"]) == 32
    async with migrating(commit["json"], initial=Ticket) as second:
        assert (await second.request("ran"))["outcome"] == '{"result":false}'


@pytest.mark.parametrize(
    ("row", "options"),
    [('{"tags":[3,1,2]}', {"initial": Tagged}), ('{"name":"a","nonce":"0"}', {"initial": str, "codec": WITH_NONCE})],
)
async def x11_the_order_of_a_set_or_a_nonce_is_no_change(row, options):
    async with migrating(row, **options) as second:
        assert ((await second.request("ran"))["outcome"], second.sent("commit")) == ('{"result":false}', [])


@pytest.mark.parametrize(("codec", "text"), [(ONLY_NAME, "state.age would be lost"), (WITH_NONCE, "each time")])
async def x11_a_codec_that_drops_a_field_or_never_settles_fails_the_migration(codec, text):
    row = '{"name":"a","age":1}' if codec is ONLY_NAME else '{"name":"a"}'
    async with migrating(row, initial=str, codec=codec) as second:
        ran = await second.request("ran")
        assert (ran["code"], second.sent("commit")) == ("INVALID_STATE", []) and text in ran["message"]


async def x11_a_dry_run_fails_only_for_a_state_that_cannot_be_decoded():
    options = {"initial": str, "codec": ONLY_NAME, "method": "#would_migrate"}
    async with migrating(None, args=[['{"name":"a"}', '{"name":"a","age":1}']], **options) as second:
        assert (await second.request("ran"))["outcome"] == '{"result":[false,true]}'
    async with migrating(None, args=[['{"name":"a"}', "{}"]], **options) as second:
        ran = await second.request("ran")
        assert ran["code"] == "INVALID_STATE" and "KeyError: 'name'" in ran["message"]
