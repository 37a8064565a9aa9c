"""No write is acknowledged and dropped, although no option is set (A1, A2)."""

import sys
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, time, timedelta
from functools import cached_property
from itertools import count
from zoneinfo import ZoneInfo

import leasehold
import pydantic
import pytest
from leasehold import Codec, InvalidOption, Kind, NotRun, ObjectError, Turn, _worker
from leasehold.testkit import TestShards, without_manager
from rooms import opened, raises
from support import join, scripted
from tapped_link import TappedLink

BERLIN = ZoneInfo("Europe/Berlin")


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
    link = TappedLink(test, lambda line: link.pass_on(line))
    link.put("cart", "newer", row)
    async with carts.open("newer") as cart:
        cart.state.items = [Item("c"), Item("d"), Item("e")]


@pytest.mark.parametrize(
    ("of_join", "of_kind"),
    [({}, {}), ({"strict": True, "strict_idempotency": True}, {"strict": True, "strict_values": True})],
)
async def a2_strict_is_the_default_and_its_options_are_still_accepted(of_join, of_kind):
    carts, look = cart_kind(**of_kind)
    with without_manager(leasehold.join(kinds=[carts], **of_join)) as test:
        async with test:
            await look.call("a", Item("first"), idempotency_key="1")
            assert await is_refused(drop_unknown_field(test, carts), "INVALID_STATE")
            assert await is_refused(look.call("a", Gift("tea", "red")), "INVALID_ARGUMENT")
            assert await is_refused(look.call("a", Item("second"), idempotency_key="1"), "INVALID_ARGUMENT")


@pytest.mark.parametrize(
    ("make", "options"),
    [
        (leasehold.join, ["strict", "strict_idempotency"]),
        (TestShards, ["strict", "strict_idempotency"]),
        (lambda **it: leasehold.connect("m:1", store="sqlite:a", kinds=[], **it), ["strict"]),
        (cart_kind, ["strict", "strict_values"]),
    ],
)
def a1_a_lax_option_is_refused_with_the_cure(make, options):
    for option in options:
        with pytest.raises(InvalidOption, match=f"{option} must be True or left out.*use migrate"):
            make(**{option: False})


async def a_holder_of_the_last_release_is_told_to_be_strict():
    async with scripted() as holder, join(holder, store="sqlite:a"):
        holder.lets_go = True
    assert holder.sent("hello")[0]["options"]["strict_idempotency"] is True


async def a_worker_refuses_an_argument_that_its_type_would_change(monkeypatch):
    async def connected_at_once(session):
        session._greeted.set_result(None)

    monkeypatch.setenv("LEASEHOLD_EXECUTOR", sys.executable)  # It is never started.
    monkeypatch.setattr(_worker.Session, "_run", connected_at_once)
    carts, look = cart_kind()
    async with leasehold.connect("m:1", store="sqlite:a", kinds=[carts], strict=True) as worker:
        assert "strict" not in worker._session._hello["options"]
        with pytest.raises(NotRun, match="expected Item, not Gift"):
            await look.call("a", Gift("tea", "red"))


@dataclass
class Basket:
    item: Item | int = field(default_factory=Item)
    untyped = ""

    def __post_init__(self):
        self.label = "derived"

    @cached_property
    def total(self):
        return 1


@pydantic.dataclasses.dataclass
class Checked:
    item: Item = field(default_factory=Item)


class Shelf(pydantic.BaseModel):
    item: Item = pydantic.Field(default_factory=Item)
    _seen: int = 0

    @cached_property
    def total(self):
        return 1


@pytest.mark.parametrize(
    ("initial", "mistake", "path"),
    [
        (Basket, lambda it: setattr(it, "iten", 1), "state.iten"),
        (Basket, lambda it: setattr(it, "untyped", "a"), "state.untyped"),
        (Basket, lambda it: setattr(it.item, "nane", "a"), "state.item.nane"),
        (Checked, lambda it: setattr(it, "iten", 1), "state.iten"),
        (Shelf, lambda it: setattr(it.item, "nane", "a"), "state.item.nane"),
        (Shelf, lambda it: it.model_copy(update={"iten": 1}), "state.iten"),
    ],
)
async def a2_a_misspelt_field_fails_the_turn(initial, mistake, path):
    async with opened(kind := Kind("k", initial=initial)):
        for _ in range(2):
            with raises(ObjectError, "INVALID_STATE", path):
                async with kind.open("a") as turn:
                    turn.state = mistake(turn.state) or turn.state


@pytest.mark.parametrize("initial", [Basket, Shelf])
async def a2_a_private_a_cached_and_a_derived_attribute_are_no_mistake(initial):
    async with opened(kind := Kind("k", initial=initial)):
        async with kind.open("a") as turn:
            turn.state._seen = turn.state.total
            turn.state.item.name = "tea"
        assert (await kind.read("a")).item == Item("tea")


@pytest.mark.parametrize("at", [datetime(2027, 3, 27, 9, tzinfo=BERLIN), time(9, tzinfo=BERLIN)])
async def a2_a_named_time_zone_is_refused(at):
    hint = type(at) | None
    for initial in make_dataclass("Plan", [("at", hint, None)]), pydantic.create_model("Plan", at=(hint, None)):
        async with opened(kind := Kind("k", initial=initial)):
            with raises(ObjectError, "INVALID_STATE", "state.at"):
                async with kind.open("a") as turn:
                    turn.state.at = at


async def a2_a_zone_that_its_class_restores_and_a_fixed_one_are_stored():
    @dataclass
    class Reminder:
        ring: datetime = datetime(2027, 3, 27, 8, tzinfo=UTC)
        seen: datetime | None = None

        def __post_init__(self):
            self.ring = self.ring.astimezone(BERLIN)

    async with opened(kind := Kind("k", initial=Reminder)):
        async with kind.open("a") as turn:
            turn.state.ring += timedelta(days=1)
            turn.state.seen = turn.now().astimezone(ZoneInfo("UTC"))
        assert (await kind.read("a")).ring.isoformat() == "2027-03-28T09:00:00+02:00"


@pytest.mark.parametrize("field", ["state", "alarm"])
async def a2_an_assignment_after_the_block_is_refused(field):
    async with opened(kind := Kind("k", initial=int)):
        async with kind.open("a") as turn:
            pass
        with pytest.raises(RuntimeError, match="has ended"):
            setattr(turn, field, None)


async def a2_an_object_can_be_deleted_with_a_bad_state_or_a_codec_that_adds_a_nonce():
    nonces = count()
    sealed = Kind("sealed", initial=int, codec=Codec(lambda it: [it, next(nonces)], lambda it: it[0]))
    async with opened(sealed, plain := Kind("plain", initial=int)):
        for kind, last in (sealed, 2), (plain, object()):
            async with kind.open("a") as turn:
                turn.state = 1
            async with kind.open("a") as turn:
                turn.state = last
                turn.delete()
            assert await kind.read("a") == 0


@pytest.mark.parametrize("codec", [None, Codec(int, int)])
async def a2_a_varying_initial_is_stored_by_the_first_method_and_never_by_a_read_or_a_live_load(codec):
    kind = Kind("k", initial=count().__next__, codec=codec)

    @kind.method
    def look(turn: Turn[int]) -> int:
        return turn.state

    class Model(leasehold.Live):
        def load(self, turn):
            self.number = turn.state

    live = kind.live(Model)
    async with opened(kind):
        assert await look.call("a") == await look.call("a") == await kind.read("a")
        await kind.read("b")
        await live.use("b", lambda model: model.number)
        assert await kind.keys() == ["a"]
