"""Tables on the testkit, as far as they are Python's own. The contract has the rest."""

from dataclasses import dataclass, field
from decimal import Decimal

import pytest
from carts import fails
from leasehold import Kind, LeaseholdError, ObjectError, Table, TableUnavailable, Turn
from leasehold.testkit import TestShards
from pydantic import BaseModel, Field

DDL = """
    CREATE TABLE sizes (id TEXT PRIMARY KEY, size BIGINT);
    CREATE TABLE copies (id TEXT PRIMARY KEY, size BIGINT);
    CREATE TABLE notes (text TEXT);
"""


@dataclass
class Size:
    size: int


@dataclass
class Note:
    text: str


@dataclass
class Basket:
    items: list[str] = field(default_factory=list)


notes = Table("notes", Note)


async def x2_a_function_that_changes_its_state_changes_nothing_for_anybody() -> None:
    def emptying(key: str, basket: Basket) -> Size:
        size = len(basket.items)
        basket.items.clear()
        return Size(size)

    baskets = Kind("basket", initial=Basket)
    baskets.table("sizes", key="id")(emptying)
    baskets.table("copies", key="id")(emptying)
    async with TestShards(kinds=[baskets], ddl=DDL) as test:
        await test.assign_all()
        async with baskets.open("a") as basket:
            basket.state.items.append("tea")
        assert basket.state == await baskets.read("a") == Basket(["tea"])
        assert test.sql("SELECT size FROM sizes UNION ALL SELECT size FROM copies") == [{"size": 1}] * 2


async def x2_a_function_gets_the_state_as_it_is_stored() -> None:
    class Counter(BaseModel):
        count: int = 0
        unsaved: int = Field(0, exclude=True)

    counters = Kind("counter", initial=Counter)

    @counters.table("sizes", key="id")
    def size(key: str, counter: Counter) -> Size:
        return Size(counter.count + counter.unsaved)

    async with TestShards(kinds=[counters], ddl=DDL) as test:
        await test.assign_all()
        async with counters.open("a") as counter:
            counter.state = Counter(count=1, unsaved=10)
        assert test.sql("SELECT size FROM sizes") == [{"size": 1}]


async def x2_an_object_that_is_stored_with_its_initial_state_has_its_rows() -> None:
    baskets = Kind("basket", initial=Basket)

    @baskets.table("sizes", key="id")
    def size(key: str, basket: Basket) -> Size:
        return Size(len(basket.items))

    async with TestShards(kinds=[baskets], ddl=DDL) as test:
        await test.assign_all()
        async with baskets.open("stored") as basket:
            basket.log("visits").append(1)
        async with baskets.open("only read"):
            pass
        assert test.sql("SELECT * FROM sizes") == [{"id": "stored", "size": 0}]


async def x1_an_insert_takes_the_values_of_its_moment_and_only_within_the_turn() -> None:
    async with TestShards(ddl=DDL) as test:
        baskets = test.shards.objects("basket", initial=Basket, inserts=[notes])
        await test.assign_all()
        async with baskets.open("a") as basket:
            basket.insert(notes, note := Note("first"))
            note.text = "changed"
        with pytest.raises(RuntimeError, match="has ended"):
            basket.insert(notes, note)
        assert test.sql("SELECT text FROM notes") == [{"text": "first"}]


async def a_wrong_table_or_row_is_refused_with_what_to_do() -> None:
    baskets = Kind("basket", initial=Basket, inserts=[notes])
    async with TestShards(kinds=[baskets], ddl=DDL) as test:
        await test.assign_all()
        async with baskets.open("a") as basket:
            with pytest.raises(TypeError, match=r"leasehold\.Table"):
                basket.insert("notes", Note("x"))
            with fails("INVALID_FIELD", "add it to `inserts`"):
                basket.insert(Table("notes", Size), Size(1))
            with fails("INVALID_STATE", "row of notes cannot be encoded: expected Note, not dict"):
                basket.insert(notes, {"text": "x"})


async def rows_count_towards_the_bytes_of_a_turn() -> None:
    baskets = Kind("basket", initial=Basket, inserts=[notes])
    async with TestShards(kinds=[baskets], ddl=DDL) as test:
        await test.assign_all()
        with pytest.raises(ObjectError, match="row of notes") as raised:
            async with baskets.open("a") as basket:
                for _ in range(4):
                    basket.log("texts").append("x" * 1_000_000)
                basket.insert(notes, Note("x" * 200_000))
        assert raised.value.too_large


async def x4_a_call_without_its_table_raises_a_type_of_its_own() -> None:
    baskets = Kind("basket", initial=Basket, inserts=[notes])

    @baskets.method
    def note(basket: Turn[Basket]) -> None:
        basket.insert(notes, Note("x"))

    async with TestShards(kinds=[baskets]) as test:
        await test.assign_all()
        with pytest.raises(TableUnavailable, match="notes"):
            await note.call("a")


async def the_testkits_sql_takes_and_gives_values_and_reports_a_mistake() -> None:
    async with TestShards() as test:
        given = test.sql("SELECT ? AS a, ? AS b, ? AS c, ? AS d", b"\0", 2**63 - 1, Decimal("1.50"), None)
        assert given == [{"a": b"\0", "b": 2**63 - 1, "c": "1.50", "d": None}]
        with pytest.raises(LeaseholdError, match="nowhere"):
            test.sql("SELECT * FROM nowhere")


async def a_mistake_in_the_ddl_fails_the_start_of_the_testkit() -> None:
    with pytest.raises(LeaseholdError, match="TABEL"):
        async with TestShards(kinds=[Kind("basket", initial=Basket)], ddl="CREATE TABEL t (a)"):
            pass
