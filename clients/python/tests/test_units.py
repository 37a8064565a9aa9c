"""A process that `shard-manager up` or `dev` has started."""

import asyncio
import json
import sys
import traceback
from contextlib import asynccontextmanager

import leasehold
import pytest
from leasehold import _options
from leasehold._core import clock
from leasehold.testkit import without_manager
from support import PATIENCE_S, Recorder, ScriptedHolder, joined, scripted, until

GIVEN = {
    "managers": "10.0.0.5:7470",
    "cluster": "shop",
    "address": "10.0.0.5:7472",
    "store": "postgres://app:hunter2@db/shop",
    "join_token_file": "/run/join",
    "identity_file": "/run/identity",
    "grace_ms": 4000,
    "stop_drain_ms": 2000,
    "unit": "/run/socket",
}
THIRTY_DAYS_MS = 30 * 24 * 3600 * 1000


@pytest.fixture(autouse=True)
def variable(monkeypatch):
    def set_to(**more):
        monkeypatch.setenv("LEASEHOLD_JOIN", json.dumps(GIVEN | more))

    monkeypatch.setattr("sys.argv", ["/srv/main.py"])
    set_to()
    return set_to


@asynccontextmanager
async def started_by_unit(**options):
    async with (
        asyncio.timeout(PATIENCE_S),
        scripted() as holder,
        leasehold.join(socket=holder.socket, **options) as shards,
    ):
        try:
            yield holder, shards
        finally:
            holder.lets_go = True


async def u1_join_takes_its_options_from_the_unit_and_explicit_ones_win(variable):
    variable(of_a_later_release=[1], zone=None)
    async with started_by_unit(stop_drain=1, address=None) as (holder, _):
        # The grace includes the package's reserve.
        ours = {"grace_ms": 4100, "stop_drain_ms": 1000, "program": "main.py", "max_preparing": 0}
        ours["strict_idempotency"] = True
        assert holder.lines[0]["options"] == GIVEN | ours | {"of_a_later_release": [1]}


@pytest.mark.parametrize("own", [{"managers": "m:1"}, {"via": "g:1"}])
def u1_a_process_that_names_its_cluster_takes_nothing_from_the_unit(own):
    given = own | {"name": "n"}
    assert _options.for_holder(given, Recorder()) == given | {"service": "main.py", "max_preparing": 0}
    with pytest.raises(leasehold.InvalidOption, match="give store or secret_file"):
        leasehold.connect(kinds=[], **own)


def u1_a_worker_takes_only_the_options_of_a_worker(variable):
    variable(debugging=True, name="executor-1", tls_ca_file="/ca")
    shared = {"managers": "10.0.0.5:7470", "cluster": "shop", "join_token_file": "/run/join", "tls_ca_file": "/ca"}
    assert leasehold.connect(kinds=[])._options == shared | {"store": GIVEN["store"]}
    assert leasehold.connect(kinds=[], secret_file="/secret")._options == shared | {"secret_file": "/secret"}


@pytest.mark.parametrize("begin", [leasehold.join, leasehold.connect])
async def u1_without_the_variable_the_error_says_how_to_start(begin, monkeypatch):
    monkeypatch.delenv("LEASEHOLD_JOIN")
    with pytest.raises(leasehold.InvalidOption, match="give managers.*shard-manager up.*shard-manager dev"):
        async with begin(kinds=[]):
            pass


@pytest.mark.parametrize("text", [json.dumps(GIVEN)[:-1], '"hunter2"', json.dumps(GIVEN | {"grace_ms": "hunter2"})])
def u1_a_broken_variable_is_named_and_never_quoted(text, monkeypatch):
    monkeypatch.setenv("LEASEHOLD_JOIN", text)
    with pytest.raises(leasehold.InvalidOption, match="LEASEHOLD_JOIN must be") as raised:
        leasehold.join()
    assert "hunter2" not in "".join(traceback.format_exception(raised.value)) and raised.value.__context__ is None


def u7_a_unit_is_told_a_service_only_if_the_user_chose_it():
    assert "service" not in _options.for_holder({}, Recorder())
    assert _options.for_holder({"service": "shop"}, Recorder()).items() >= {("service", "shop"), ("program", "main.py")}


async def u7_claims_name_the_kinds_from_the_first_one_and_a_new_kind_at_once():
    async with started_by_unit(kinds=[leasehold.Kind("order", initial=int)]) as (holder, shards):
        assert holder.sent("claim")[0]["kinds"] == ["order"]
        await holder.claim()
        shards.objects("cart", initial=dict)
        await holder.claim(kinds=["cart", "order"])
        await asyncio.to_thread(shards.objects, "stock", initial=int)
        await holder.claim(kinds=["cart", "order", "stock"])


async def x10_claims_name_the_kinds_without_a_unit_too():
    async with joined(store="sqlite:x.db", kinds=[leasehold.Kind("order", initial=int)]) as (holder, _):
        assert (await holder.claim())["kinds"] == ["order"]


async def u8_a_breakpoint_costs_neither_the_turn_nor_a_shard_with_a_task(variable, monkeypatch):
    async def stop_at_a_breakpoint():
        async with counters.open("a") as counter:
            stalled.append(24 * 3600)
            assert lease.valid_for and not lease.is_ending
            counter.state += 1

    stalled, real = [], clock.now
    for name, module in list(sys.modules.items()):
        if name.startswith("leasehold.") and getattr(module, "now", None) is real:
            monkeypatch.setattr(module, "now", lambda: real() + sum(stalled))
    variable(debugging=True)
    async with started_by_unit(handler=Recorder()) as (holder, shards):
        assert holder.lines[0]["options"]["debugging"] is True
        holder.say(own={"0": 7}, shard_count=1, valid_ms=THIRTY_DAYS_MS)
        [lease] = await until(shards.held)
        lease.spawn(lease.ending())
        counters, second = shards.objects("counter", initial=int), holder.objects
        turn = asyncio.create_task(stop_at_a_breakpoint())
        second.send({"type": "object", "to": (await second.request("load"))["line"], "version": 0})
        second.send({"type": "committed", "to": (await second.request("commit"))["line"], "version": 1})
        await turn
        assert (await counters.read("a"), shards.held(), shards.handler.events) == (1, [lease], [("assigned", 0, 7)])
        assert not shards._executor._connector._may_replace_holder()


async def u4_join_returns_before_the_unit_has_admitted_the_process(monkeypatch):
    say = ScriptedHolder.say
    monkeypatch.setattr(ScriptedHolder, "say", lambda holder, **fields: say(holder, ready=False, **fields))
    async with started_by_unit() as (_, shards):
        assert (shards.shard_count, shards.ready) == (16, False)


async def u1_a_test_imports_a_program_that_is_meant_for_up_and_joins_a_pretend_cluster(monkeypatch):
    monkeypatch.delenv("LEASEHOLD_JOIN")
    shards = leasehold.join()
    visits = shards.objects("visits", initial=int)
    with without_manager(shards):
        async with shards:
            assert await visits.read("a") == 0
