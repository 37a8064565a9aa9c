"""The option `strict` of `join`, of `connect` and of the testkit."""

import sys
from dataclasses import dataclass, field

import leasehold
import pytest
from leasehold import InvalidOption, Kind, NotRun, ObjectError, Turn, _worker
from leasehold.testkit import TestShards, without_manager
from support import join, scripted


@dataclass
class Item:
    name: str = ""


@dataclass
class Gift(Item):
    wrapping: str = ""


@dataclass
class Cart:
    items: list[Item] = field(default_factory=list)


def cart_kind(**options):
    carts = Kind("cart", initial=Cart, **options)

    @carts.method
    def look(cart: Turn[Cart], item: Item) -> None: ...

    return carts, look


async def is_refused(work, code):
    try:
        await work
    except ObjectError as error:
        assert error.code == code
        return True
    return False


async def drop_unknown_field(test, carts):
    """Copies the items of a row that a newer release has written, which loses their field `colour`."""
    row = '{"items":[{"name":"a","colour":"red"},{"name":"b","colour":"blue"}]}'
    test._holder.database.rows["cart", "newer"] = {"version": 1, "json": row}
    async with carts.open("newer") as cart:
        cart.state.items = [Item("c"), Item("d"), Item("e")]


async def settings_in_force(test, carts, look):
    """Whether `strict`, `strict_values` and `strict_idempotency` each refuse what they are meant to."""
    await look.call("a", Item("first"), idempotency_key="1")
    return (
        await is_refused(drop_unknown_field(test, carts), "INVALID_STATE"),
        await is_refused(look.call("a", Gift("tea", "red")), "INVALID_ARGUMENT"),
        await is_refused(look.call("a", Item("second"), idempotency_key="1"), "INVALID_ARGUMENT"),
    )


CASES = [
    ({}, {}, (False, False, False)),
    ({"strict": True}, {}, (True, True, True)),
    ({"strict": True, "strict_idempotency": False}, {"strict": False, "strict_values": False}, (True, True, True)),
    ({}, {"strict": True}, (True, False, False)),
    ({}, {"strict_values": True}, (False, True, False)),
    ({"strict": False, "strict_idempotency": True}, {"strict": True, "strict_values": True}, (True, True, True)),
]


@pytest.mark.parametrize(("of_join", "of_kind", "expected"), CASES)
async def one_option_of_join_turns_on_each_strict_setting(of_join, of_kind, expected):
    carts, look = cart_kind(**of_kind)
    with without_manager(leasehold.join(kinds=[carts], **of_join)) as test:
        async with test:
            assert await settings_in_force(test, carts, look) == expected


@pytest.mark.parametrize(("of_test", "of_kind", "expected"), CASES)
async def the_testkit_takes_the_strict_option_as_join_does(of_test, of_kind, expected):
    carts, look = cart_kind(**of_kind)
    async with TestShards(shard_count=1, kinds=[carts], **of_test) as test:
        await test.assign_all()
        assert await settings_in_force(test, carts, look) == expected


async def a_kind_follows_the_strict_option_of_the_process_that_got_it_last():
    carts, look = cart_kind()
    for strict in (True, False):
        async with TestShards(shard_count=1, kinds=[carts], strict=strict) as test:
            await test.assign_all()
            assert await settings_in_force(test, carts, look) == (strict,) * 3


async def the_strict_option_covers_a_kind_that_is_declared_after_joining():
    async with TestShards(shard_count=1, strict=True) as test:
        await test.assign_all()
        carts = test.shards.objects("cart", initial=Cart)
        assert await is_refused(drop_unknown_field(test, carts), "INVALID_STATE")


async def the_holder_is_told_only_of_strict_idempotency():
    async with scripted() as holder, join(holder, strict=True):
        holder.lets_go = True
    options = holder.sent("hello")[0]["options"]
    assert (options["strict_idempotency"], "strict" in options) == (True, False)


async def a_strict_worker_refuses_an_argument_that_its_type_would_change(monkeypatch):
    async def connected_at_once(session):
        session._greeted.set_result(None)

    monkeypatch.setenv("LEASEHOLD_EXECUTOR", sys.executable)  # It is never started.
    monkeypatch.setattr(_worker.Session, "_run", connected_at_once)
    carts, look = cart_kind()
    async with leasehold.connect("m:1", store="sqlite:a", kinds=[carts], strict=True) as worker:
        assert "strict" not in worker._session._hello["options"]
        with pytest.raises(NotRun, match="would be read back as Item"):
            await look.call("a", Gift("tea", "red"))


def the_strict_option_must_be_true_or_false():
    with pytest.raises(InvalidOption, match="strict must be True or False"):
        leasehold.join(strict="yes")
