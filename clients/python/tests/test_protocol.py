"""The lines on the socket, against a holder that the test scripts."""

import asyncio
import json
import os
import stat
import time

import pytest
from leasehold import InvalidOption, LeaseholdError, Lost, NotMine, QuotaError
from support import PATIENCE_S, Recorder, join, joined, refusal, scripted, until


def error(code, message="no", **more):
    return {"type": "error", "code": code, "message": message, **more}


async def a_shard_is_claimed_from_before_its_load_until_after_its_flush():
    loaded, flushed = asyncio.Event(), asyncio.Event()
    handler = Recorder(loading=lambda _: loaded.wait(), flushing=lambda _: flushed.wait())
    async with joined(handler) as (holder, _):
        holder.say(own={"3": 7})
        await holder.claim(have={"3": 7}, loading=[3])
        loaded.set()
        await holder.claim(have={"3": 7}, loading=None)
        holder.say(leaving={"3": 60_000})
        await holder.claim(have={"3": 7})
        flushed.set()
        await holder.claim(have={}, fenced=None)


async def validity_counts_from_before_the_claim_was_sent():
    handler = Recorder()
    async with joined(handler) as (holder, shards):
        await holder.claim()
        await asyncio.sleep(0.06)
        holder.say(own={"3": 7}, valid_ms=50)
        await holder.claim(have={})
        assert handler.events == [] and not shards.ready


async def an_answer_does_not_revive_a_shard_that_has_run_out_without_a_stall(monkeypatch):
    monkeypatch.setattr("leasehold._core.stall.LATE_S", 3600)
    handler = Recorder()
    async with joined(handler) as (holder, shards):
        holder.say(own={"3": 7})
        await until(shards.held)
        await holder.claim(loading=None)
        for module in ("_shards", "_core.member", "_core.admission", "_core.locating", "_core.stall", "_core.assignment"):
            monkeypatch.setattr(f"leasehold.{module}.now", lambda: time.clock_gettime(time.CLOCK_BOOTTIME) + 601)
        assert shards.held() == []
        holder.say(own={"3": 7}, valid_ms=3_600_000)
        await holder.claim(have={}, fenced={"3": 7})
        assert handler.events == [("assigned", 3, 7), ("lost", 3, Lost.LEASE_ENDED)]


async def a_new_epoch_is_loaded_only_after_the_last_call_of_the_old_one():
    handler = Recorder()
    async with joined(handler) as (holder, shards):
        holder.say(own={"3": 7})
        await until(shards.held)
        async with shards.enter_shard(3):
            holder.say(own={"3": 9})
            await until(lambda: len(handler.events) == 2)
            await holder.claim(have={"3": 7})
        await holder.claim(have={"3": 9}, fenced=None)
        assert handler.events[1:] == [("lost", 3, Lost.EPOCH_CHANGED), ("assigned", 3, 9)]


async def a_refusal_is_reported_while_the_shard_is_listed_and_not_as_fenced():
    async with joined() as (holder, shards):
        holder.say(own={"3": 7})
        (await until(shards.held))[0].give_back("tired")
        await holder.claim(have={}, refuse={"3": {"epoch": 7, "why": "tired"}}, fenced=None)
        holder.say()
        await holder.claim(refuse=None)


async def claims_carry_counts_and_fitness():
    class Counting(Recorder):
        def load(self, state):
            return 5

    async def failing():
        raise OSError

    async with joined(Counting()) as (holder, shards):
        holder.say(own={"3": 7})
        await until(shards.held)
        async with shards.enter_shard(3) as entry:
            entry.lease.add_cost(10)
            with pytest.raises(OSError):
                await entry.lease.write(failing())
        shards._executor.member._sampled_at -= 1
        shards.unfit("no disk")
        await holder.claim(calls={"3": 11}, load={"3": 5}, failed_writes=1, unfit="no disk")
        await entry.lease.write(asyncio.sleep(0))
        shards.fit()
        await holder.claim(failed_writes=None, unfit=None)


async def a_broken_connection_changes_nothing_but_another_holder_loses_everything():
    handler = Recorder()
    async with joined(handler) as (holder, shards):
        holder.say(own={"3": 7})
        await holder.claim(have={"3": 7}, loading=None)
        claims = len(holder.sent("claim"))
        holder.cut()
        assert (await holder.request("claim", claims + 1))["seen"] == 2
        assert shards.held()
        holder.name = "second"
        holder.cut()
        await holder.claim(seen=0, have={})
        assert handler.events[1:] == [("lost", 3, Lost.LEASE_ENDED)]
        assert len({hello["application"] for hello in holder.sent("hello")}) == 1
        assert holder.sent("hello")[-1]["options"]["shard_count"] == 16


async def refused_calls_share_one_question_and_survive_a_broken_connection():
    async with joined() as (holder, shards):
        calls = asyncio.gather(*(refusal(shards) for _ in range(50)))
        await holder.request("locate")
        holder.cut()
        assert {it.reason for it in await calls} == {"SHARDING_NOT_READY"}
        assert len(holder.sent("locate")) == 1


async def a_silent_holder_means_not_ready():
    async with joined() as (_, shards):
        assert (await refusal(shards)).reason == "SHARDING_NOT_READY"
        assert (await refusal(shards, 16)).status == 400


async def a_wrong_option_is_named_as_the_user_wrote_it():
    async with scripted() as holder:
        holder.greetings = [error("BUSY"), error("INVALID_OPTION", "stall_timeout_ms: too short")]
        with pytest.raises(InvalidOption, match="^stall_timeout: too short"):
            async with join(holder, stall_timeout=0.01):
                pass
        assert holder.sent("hello")[1]["options"]["stall_timeout_ms"] == 10


async def a_rejection_ends_the_membership_for_good():
    handler = Recorder()
    async with scripted() as holder:
        with pytest.raises(LeaseholdError, match="name taken") as raised:
            async with join(holder, handler) as shards:
                holder.say(own={"3": 7})
                await until(shards.held)
                holder.send(error("REJECTED", "name taken"))
                await shards.ended()
    assert raised.value.code == "REJECTED"
    assert handler.events[1:] == [("lost", 3, Lost.LEASE_ENDED)]


async def a_settlement_survives_a_broken_connection_and_slots_can_be_lost():
    async def reserved(number, slots):
        reserving = asyncio.ensure_future(shards.quotas.reserve("llm", 5, timeout=60))
        line = (await holder.request("reserve", number))["line"]
        holder.send({"type": "reserved", "to": line, "slots": slots})
        return line, await reserving

    async with joined() as (holder, shards):
        line, tokens = await reserved(1, slots=False)
        holder.cut()
        await until(lambda: shards._executor.member.channel.write is None)
        tokens.used(3)
        assert (await holder.request("settle")).items() >= {"reservation": line, "used": 3}.items()
        line, slot = await reserved(2, slots=True)
        holder.say()
        await holder.claim(reservations=[line])
        holder.say(lost_reservations=[line])
        with pytest.raises(QuotaError, match="lost"):
            await slot.guard(asyncio.Event().wait())


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
async def a_forked_child_refuses_calls_and_does_not_keep_the_socket():
    async with joined() as (holder, shards):
        holder.say(own={"3": 7})
        await until(shards.held)
        [descriptor] = (connection.fileno() for connection in shards._executor._connector._sockets)
        child = os.fork()
        if child == 0:
            good = False
            try:
                shards.enter_shard(3).__aenter__().send(None)
            except NotMine as refused:
                good = "forked" in str(refused) and not stat.S_ISSOCK(os.fstat(descriptor).st_mode)
            finally:
                os._exit(0 if good else 1)
        assert (await asyncio.to_thread(os.waitpid, child, 0))[1] == 0
        holder.say(own={"3": 7, "4": 1})
        await holder.claim(have={"3": 7, "4": 1})
        assert len(holder.sent("hello")) == 1


@pytest.mark.parametrize("known", [True, False])
async def a_redirect_has_the_body_that_the_rust_library_sends(known):
    async with joined() as (holder, shards):
        refused = asyncio.create_task(refusal(shards, 3))
        owner = {"name": "b", "address": "b:1", "epoch": 7} | ({"id": "c0de"} if known else {})
        location = {"type": "location", "reason": "WRONG_OWNER", "message": "", "owner": owner}
        holder.send(location | {"to": (await holder.request("locate"))["line"]} | ({"revision": 0} if known else {}))
        assert json.loads((await refused).body) == {
            "type": "https://github.com/leasehold/leasehold/blob/main/docs/reference/errors.md#wrong_owner",
            "title": "wrong owner",
            "status": 421,
            "detail": "shard 3 is owned by b at epoch 7; send the call to b:1",
            "reason": "WRONG_OWNER",
            "shard": "3",
            "owner": "b",
            "address": "b:1",
        } | ({"owner_id": "c0de", "revision": "0"} if known else {})


async def many_shards_are_loaded_and_handed_over_in_batches_but_stop_admitting_at_once():
    shard_count, turns, admitting = 1024, [], []

    async def most_callbacks_in_one_turn(total):
        async with asyncio.timeout(PATIENCE_S):
            while len(handler.events) < total:
                before = len(handler.events)
                await asyncio.sleep(0)
                turns.append(len(handler.events) - before)
        return max(turns)

    async def flush(lease):
        admitting.extend(lease.shards.held())

    handler = Recorder(flushing=flush)
    async with joined(handler) as (holder, _):
        holder.say(own=dict.fromkeys(range(shard_count), 7), shard_count=shard_count)
        assert await most_callbacks_in_one_turn(shard_count) <= shard_count / 4
        await holder.claim(loading=None)
        holder.say(leaving=dict.fromkeys(range(shard_count), 60_000))
        assert await most_callbacks_in_one_turn(2 * shard_count) <= shard_count / 4
        await holder.claim(have={}, fenced=None)
        assert not admitting


async def a_shard_that_is_taken_back_before_its_batch_is_never_loaded():
    handler = Recorder()
    async with joined(handler) as (holder, _):
        await holder.claim()
        holder.say(own=dict.fromkeys(range(1024), 7), shard_count=1024)
        async with asyncio.timeout(PATIENCE_S):
            while not handler.events:
                await asyncio.sleep(0)
        holder.say(own={"1022": 7})
        await holder.claim(have={"1022": 7}, loading=None)
        assert 1023 not in handler.leases
