"""The lines about tables, against a holder whose lines the test writes."""

import asyncio
import json
import pickle
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest
from carts import idle, started
from leasehold import ConstraintViolated, Kind, LeaseholdError, Shards, Table, TableUnavailable, Turn
from leasehold._core.watch.work import current_work
from leasehold._objects.owner import access, rows
from support import GREETING, PATIENCE_S, ScriptedHolder, join, joined, scripted, until

WITH_TABLES = GREETING | {"features": ["tables"]}
VIOLATION = {"table": "public.names", "constraint": "one_name", "sort": "unique"}
Line = dict[str, Any]


@dataclass
class Name:
    name: str


journal = Table("journal", Name)


def renamed(row: Any) -> Any:
    return {"names": row["old"]} if "old" in row else row


def people(before: Callable[[str], object] = lambda _: None, **options: Any) -> Kind[Any]:
    """`before` gets the key whenever rows are derived."""
    kind = Kind("person", **{"initial": lambda: {"names": []}, "migrate": renamed, "inserts": [journal]} | options)

    @kind.table("public.names", key="person", version=3)
    def names(key: str, state: Any) -> list[Name]:
        before(key)
        return [Name(it) for it in (state.decode() if isinstance(state, bytes) else state["names"])]

    @kind.method
    def add(person: Turn[Any], name: str | None, entry: str | None) -> None:
        if name is not None:
            person.state["names"].append(name)
        if entry is not None:
            person.insert(journal, Name(entry))

    return kind


@asynccontextmanager
async def with_tables(*kinds: Kind[Any]) -> AsyncIterator[tuple[ScriptedHolder, Shards[Any]]]:
    """The holder's side of the connection for objects, and the shards."""
    async with asyncio.timeout(PATIENCE_S), scripted() as holder:
        holder.greetings = [WITH_TABLES]
        async with join(holder, store="sqlite:x.db", store_timeout=600, kinds=kinds) as shards:
            try:
                holder.say(own=dict.fromkeys(range(16), 7))
                await until(lambda: len(shards.held()) == 16)
                await until(lambda: shards._objects.store.channel.write)
                yield holder.objects, shards
            finally:
                holder.lets_go = True


@asynccontextmanager
async def connected(kind: Kind[Any]) -> AsyncIterator[ScriptedHolder]:
    async with with_tables(kind) as (holder, _):
        yield holder


async def load(holder: ScriptedHolder, text: str = '{"names":[]}') -> None:
    holder.send({"type": "object", "to": (await holder.request("load"))["line"], "version": 1, "json": text})


def run(holder: ScriptedHolder, number: int, *arguments: object, method: str = "add") -> None:
    line = {"type": "run", "run": number, "kind": "person", "key": "a", "epoch": 7, "method": method}
    holder.send(line | {"args": json.dumps(arguments)})


def refuse(holder: ScriptedHolder, commit: Line, code: str, **fields: object) -> None:
    holder.send({"type": "error", "to": commit["line"], "code": code, "message": "table names says no", **fields})


def accept(holder: ScriptedHolder, commit: Line) -> None:
    holder.send({"type": "committed", "to": commit["line"], "version": commit["version"] + 1})


def ask_rows(holder: ScriptedHolder, *objects: Line) -> None:
    holder.send({"type": "derive", "run": 9, "kind": "person", "table": "public.names", "objects": objects})


def stored(key: str, *names: str) -> Line:
    return {"key": key, "json": json.dumps({"names": names})}


async def tables_are_declared_first_on_each_connection() -> None:
    kind = people()
    declared = [
        {"name": "public.names", "columns": ["name"], "key": "person", "version": 3},
        {"name": "journal", "columns": ["name"]},
    ]
    async with connected(kind) as holder:
        reading = asyncio.create_task(kind.read("a"))
        await holder.request("load")
        holder.cut()
        await holder.request("load", 2)
        assert [it["type"] for it in holder.lines if "kind" in it] == ["tables", "load"] * 2
        assert holder.sent("tables") == [{"type": "tables", "kind": "person", "tables": declared}] * 2
        reading.cancel()


async def a_kind_that_is_declared_later_sends_its_tables_before_its_first_load() -> None:
    async with with_tables() as (holder, shards):
        plain = shards.objects("plain", initial=int)
        late = shards.objects("late", initial=int, inserts=[journal])
        reads = [asyncio.create_task(it.read("a")) for it in (plain, late)]
        await holder.request("load", 2)
        sent = [(it["type"], it["kind"]) for it in holder.lines if "kind" in it]
        assert sent == [("tables", "late"), ("load", "plain"), ("load", "late")]
        for reading in reads:
            reading.cancel()


async def a_holder_without_the_feature_is_refused_only_for_a_kind_with_tables() -> None:
    async with joined(store="sqlite:x.db", kinds=[Kind("plain", initial=int)]) as (_, shards):
        with pytest.raises(LeaseholdError, match="lacks the feature tables"):
            shards.objects("late", initial=int, inserts=[journal])
    async with scripted() as holder:
        with pytest.raises(LeaseholdError, match="lacks the feature tables") as raised:
            async with join(holder, store="sqlite:x.db", kinds=[people()]):
                holder.lets_go = True
    assert raised.value.code == "UNSUPPORTED_VERSION"


async def x3_each_turn_of_a_shared_commit_has_its_own_step() -> None:
    async with connected(people()) as holder:
        for number, arguments in enumerate([("x", "1"), (None, None), (None, "2"), ("y", None)]):
            run(holder, number, *arguments)
        await load(holder)
        steps = []
        # A busy machine may end a shared commit early.
        for number in range(1, 4):
            commit = await holder.request("commit", number)
            accept(holder, commit)
            steps += commit["rows"]
            if commit["runs"][-1]["run"] == 3:
                break
        assert steps == [
            {"journal": '[["1"]]', "public.names": '[["x"]]'},
            {"journal": '[["2"]]'},
            {"public.names": '[["x"],["y"]]'},
        ]


async def x5_a_stored_migration_writes_the_rows_of_its_result() -> None:
    async with connected(people()) as holder:
        run(holder, 1, method="#migrate")
        await load(holder, '{"old":["x"]}')
        commit = await holder.request("commit")
        accept(holder, commit)
        assert (commit["json"], commit["rows"]) == ('{"names":["x"]}', [{"public.names": '[["x"]]'}])


async def x3_a_violation_is_passed_on_for_a_method_and_raised_in_a_block() -> None:
    async def block() -> None:
        async with kind.open("a") as person:
            person.state["names"].append("x")

    async with connected(kind := people()) as holder:
        run(holder, 1, "x", None)
        await load(holder)
        refuse(holder, await holder.request("commit"), "CONSTRAINT_VIOLATED", violation=VIOLATION)
        ran = await holder.request("ran")
        assert (ran["code"], ran["violation"]) == ("CONSTRAINT_VIOLATED", VIOLATION)

        opening = asyncio.create_task(block())
        refuse(holder, await holder.request("commit", 2), "CONSTRAINT_VIOLATED", violation=VIOLATION)
        with pytest.raises(ConstraintViolated) as raised:
            await opening
        assert (await kind.read("a"), len(holder.sent("load"))) == ({"names": []}, 1)

    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.status, str(error)) == (409, "table names says no")
    assert json.loads(error.body).items() >= (VIOLATION | {"reason": "CONSTRAINT_VIOLATED"}).items()
    assert b"says no" not in error.body


async def x4_turns_that_waited_long_behind_an_unavailable_table_fail_without_a_wait_of_their_own(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def block() -> None:
        async with kind.open("a") as person:
            person.insert(journal, Name("x"))

    async with connected(kind := people()) as holder:
        first = asyncio.create_task(block())
        await load(holder)
        commit = await holder.request("commit")
        queued = await started(block())
        monkeypatch.setattr(access, "now", lambda real=access.now: real() + 600)
        refuse(holder, commit, "TABLE_UNAVAILABLE")
        for turn in (first, queued):
            with pytest.raises(TableUnavailable, match="table names"):
                await turn

        later = asyncio.create_task(block())
        accept(holder, await holder.request("commit", 2))
        await later
        assert len(holder.sent("load")) == 1


async def x5_stored_states_are_derived_in_order_and_a_bad_one_stops_no_other() -> None:
    async with connected(people()) as holder:
        ask_rows(
            holder,
            stored("a", "x", "y"),
            {"key": "migrated", "json": '{"old":["z"]}'},
            {"key": "undecodable", "bytes": "AA=="},
            {"key": "failing", "json": "{}"},
            stored("unencodable", "\ud800"),
            stored("none"),
        )
        answer = await holder.request("derived")
        good, migrated, undecodable, failing, unencodable, none = answer["results"]
        assert [good, migrated, none] == [{"rows": '[["x"],["y"]]'}, {"rows": '[["z"]]'}, {"rows": "[]"}]
        assert "cannot be decoded" in undecodable["error"] and "public.names.name" in unencodable["error"]
        assert (failing, answer["run"], holder.sent("load")) == ({"error": "KeyError: 'names'"}, 9, [])


async def x5_a_state_of_bytes_is_derived_too() -> None:
    async with connected(people(initial=bytes, migrate=None)) as holder:
        ask_rows(holder, {"key": "a", "bytes": "eHk="})
        assert (await holder.request("derived"))["results"] == [{"rows": '[["x"],["y"]]'}]


async def x5_rows_are_derived_while_a_commit_of_their_object_is_awaited() -> None:
    async with connected(people()) as holder:
        run(holder, 1, "new", None)
        await load(holder)
        commit = await holder.request("commit")
        ask_rows(holder, stored("a", "old"))
        assert (await holder.request("derived"))["results"] == [{"rows": '[["old"]]'}]
        accept(holder, commit)


async def x5_a_large_answer_ends_early_and_rows_beyond_a_turns_limit_are_an_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rows, "MAX_ANSWER_BYTES", 100)
    monkeypatch.setattr(rows, "MAX_BYTES", 100)
    async with connected(people()) as holder:
        ask_rows(holder, stored("a", "x" * 100), *[stored("b", "x" * 60)] * 3)
        large, *others = (await holder.request("derived"))["results"]
        assert "the limit is 100" in large["error"] and len(others) == 2


async def m15_deriving_lets_the_event_loop_run_between_slices_and_is_named_for_the_watch() -> None:
    events: list[object] = []
    loop = asyncio.get_running_loop()

    def derive(key: str) -> None:
        work = current_work.get()
        events.append((work.kind, work.key, work.name))
        loop.call_soon(events.append, "the loop")
        # A function that takes longer than a slice.
        end = rows.now() + 2 * rows.SLICE_S
        while rows.now() < end:
            pass

    async with connected(people(derive)) as holder:
        ask_rows(holder, stored("a"), stored("b"))
        await holder.request("derived")
    assert events == [("person", "a", "public.names"), "the loop", ("person", "b", "public.names"), "the loop"]


async def rows_that_an_earlier_connection_asked_for_are_not_sent_on_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    async with connected(kind := people()) as holder:
        store = kind._runtime.store
        with monkeypatch.context() as patch:
            patch.setattr(store.scheduler, "has_room", lambda **_: False)
            ask_rows(holder, stored("old", "old"))
            await until(lambda: store.derivations._tasks)
            holder.cut()
            await holder.request("tables", 2)
        ask_rows(holder, stored("new", "new"))
        await holder.request("derived")
        await idle()
        assert [it["results"] for it in holder.sent("derived")] == [[{"rows": '[["new"]]'}]]
