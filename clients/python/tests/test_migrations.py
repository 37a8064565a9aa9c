"""J11: the owner's side of `objects migrate`, against a holder whose lines the test writes."""

from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest
from leasehold import Kind
from test_call_link import RUN, answer, connected


@dataclass
class User:
    name: str = ""
    age: int = 0


def renamed(row):
    return {"name" if field == "nick" else field: value for field, value in sorted(row.items())}


@asynccontextmanager
async def migrating(row, migrate):
    users = Kind("user", initial=User, migrate=migrate, store_initial=True)
    async with connected(kind=users) as (second, _):
        second.send(RUN | {"run": 1, "kind": "user", "method": "#migrate", "args": "[]", "message": True})
        await answer(second, "load", 1, type="object", **({"version": 3, "json": row} if row else {"version": 0}))
        yield second


@pytest.mark.parametrize(
    ("row", "migrate", "stored"),
    [
        ('{"nick":"ann","later":[1]}', renamed, '{"later":[1],"name":"ann"}'),
        ('{"age":true}', lambda row: {"age": int(row["age"])}, '{"age":1}'),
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


@pytest.mark.parametrize(("row", "migrate"), [(None, renamed), ('{"name": "a", "age": 1}', renamed), ("{}", None)])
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
