"""Reservations, against the testkit's quotas."""

import asyncio

import pytest
from leasehold import QuotaError
from leasehold.testkit import TestShards
from support import Recorder, forever


@pytest.fixture
async def test():
    async with TestShards(Recorder()) as test, asyncio.timeout(30):
        yield test


async def failure(reserving):
    with pytest.raises(QuotaError) as raised:
        await reserving
    return raised.value


async def only_what_was_used_is_spent(test):
    quotas = test.shards.quotas
    test.define_quota("tokens", 10, reject=True)
    (await quotas.reserve("tokens", 10)).cancel()
    async with quotas.reserve("tokens", 10) as tokens:
        tokens.used(4)
    async with quotas.reserve("tokens", 6):
        pass
    exhausted = await failure(quotas.reserve("tokens"))
    assert (exhausted.code, exhausted.retry_after) == ("QUOTA_EXHAUSTED", 1)
    assert (await failure(quotas.reserve("tokens", 11))).code == "QUOTA_TOO_LARGE"
    assert (await failure(quotas.reserve("nothing"))).retry_after is None


async def a_cancelled_wait_takes_no_slot(test):
    quotas = test.shards.quotas
    test.define_quota("jobs", 1, slots=True)
    async with quotas.reserve("jobs"):
        assert (await failure(quotas.reserve("jobs", timeout=0.01))).code == "QUOTA_EXHAUSTED"
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(quotas.reserve("jobs"), 0.01)
    await quotas.reserve("jobs", timeout=10)


async def a_dropped_reservation_is_freed_by_the_next_claim(test):
    test.define_quota("jobs", 1, slots=True)
    await test.shards.quotas.reserve("jobs")
    await test.assign(0)
    await test.shards.quotas.reserve("jobs", timeout=10)


async def the_end_of_the_lease_stops_guarded_work_and_waiters(test):
    test.define_quota("jobs", 1, slots=True)
    slot = await test.shards.quotas.reserve("jobs")
    failures = asyncio.gather(failure(slot.guard(forever())), failure(test.shards.quotas.reserve("jobs")))
    await asyncio.sleep(0)
    test.freeze()
    await test.thaw()
    await slot.lost()
    assert [it.code for it in await failures] == ["SHARDING_NOT_READY"] * 2
