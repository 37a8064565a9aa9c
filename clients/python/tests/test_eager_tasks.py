"""The package under an eager task factory, which runs a task's first step before `create_task` returns."""

import asyncio
import contextvars
import types
from contextlib import asynccontextmanager

import leasehold
from carts import opened
from leasehold.testkit import TestShards
from support import PATIENCE_S


def stand_in(loop, coroutine, context=None):
    """For Python 3.11, which has no such factory."""
    context = contextvars.copy_context() if context is None else context
    ended = loop.create_future()
    try:
        awaited = context.run(coroutine.send, None)
    except StopIteration as stop:
        ended.set_result(stop.value)
    except Exception as error:  # noqa: BLE001 - the task's result
        ended.set_exception(error)

    @types.coroutine
    def resume():
        yield awaited
        return (yield from coroutine.__await__())

    async def rest():
        return await (ended if ended.done() else resume())

    return asyncio.Task(rest(), loop=loop, context=context)


@asynccontextmanager
async def eager():
    loop = asyncio.get_running_loop()
    loop.set_task_factory(getattr(asyncio, "eager_task_factory", stand_in))
    try:
        yield
    finally:
        loop.set_task_factory(None)


async def k7_with_eager_tasks_a_failing_callback_backs_off_and_goes_on():
    calls = []

    async def fail_twice(key):
        calls.append(key)
        if len(calls) < 3:
            raise ValueError("a planned failure")

    async with eager(), opened(on_alarm=fail_twice) as shop:
        await shop.assign(alarm=shop.carts.now())
        for seconds, count in ((0, 1), (0.999, 1), (0.001, 2), (1.999, 2), (0.001, 3)):
            await shop.test.advance(seconds)
            assert len(calls) == count
        assert "alarm" not in shop.row()


async def with_eager_tasks_a_preparation_that_never_waits_is_promoted():
    class Warm(leasehold.Handler):
        async def on_assigned(self, lease):
            return "cold"

        async def on_prepare(self, shard):
            return "warm"

        async def on_promoted(self, lease, prepared):
            return prepared

        async def on_lost(self, lease, why):
            pass

    async with asyncio.timeout(PATIENCE_S), eager(), TestShards(Warm(), 1) as test:
        await test.prepare(0)
        await test.assign(0)
        async with test.shards.enter("a") as entry:
            assert entry.state == "warm"
