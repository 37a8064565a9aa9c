"""What the package adds to a task's output. tests/contract/outputs.json has the rules that all languages share."""

import asyncio
import socket
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest
from carts import idle, started
from leasehold import AttemptEnded, InvalidOption, Kind, NotFound, NotRun, ObjectError
from leasehold.asgi import ShardMiddleware
from leasehold.testkit import TestShards
from rooms import opened, raises
from support import forever, until
from test_call_link import connected
from test_task_link import ATTEMPT


@dataclass
class Part:
    data: bytes


class Jobs:
    """A kind whose task `work` runs `body`. By default it waits, and the test emits through its attempt."""

    def __init__(self, body=None, output=Any):
        self.kind, self.attempts = Kind("job", initial=int), asyncio.Queue()
        self.work = self.kind.task(name="work", output=output)(body or self.wait)

    async def wait(self, task):
        self.attempts.put_nowait(task)
        await forever()

    async def start(self):
        async with self.kind.open("a") as job:
            return self.work.start(job, name="n")

    def output(self, **options):
        return self.work.output("a", name="n", **options)


@asynccontextmanager
async def running(body=None, output=Any):
    jobs = Jobs(body, output)
    async with opened(jobs.kind) as jobs.shop:
        jobs.id = await jobs.start()
        yield jobs


def brief(event):
    return event.value if event.type == "item" else event.status if event.type == "end" else "restart"


async def read(reader):
    return [brief(event) async for event in reader]


async def emit_all(task, items):
    for item in items:
        await task.emit(item)


@pytest.mark.parametrize("cut_after", range(1, 7))
async def case_105_a_reader_that_is_cut_at_any_event_gets_each_once(cut_after):
    async def read_with_cut():
        async with aclosing(jobs.output()) as reader:
            first = [await anext(reader) for _ in range(cut_after)]
        return [*map(brief, first), *await read(jobs.output(after=first[-1].cursor))]

    async with running() as jobs:
        reading = await started(read_with_cut())
        await emit_all(await jobs.attempts.get(), "ab")
        await idle()
        await jobs.shop.test.interrupt_tasks(jobs.kind, "a")
        await emit_all(await jobs.attempts.get(), "abc")
        await jobs.start()
        assert await reading == [*"ab", "restart", *"abc", "cancelled"]


async def j13_a_thread_emits_typed_items_with_bytes():
    parts = [Part(number.to_bytes(2)) for number in range(300)]
    async with running(lambda task: list(map(task.emit_blocking, parts)), Part) as jobs:
        assert await read(jobs.work.output("a", id=jobs.id, after="")) == [*parts, "succeeded"]


async def j13_a_bad_item_or_an_emit_inside_a_turn_is_refused_and_not_sent():
    async with running(output=str) as jobs:
        task = await jobs.attempts.get()
        for item in (1, "x" * 2**20):
            with raises(ObjectError, "INVALID_STATE", "output work[1] cannot be encoded"):
                await task.emit(item)
        with raises(ObjectError, "NESTED_TURN", "emit"):
            async with jobs.kind.open("a"):
                await task.emit("a")
        await idle()
        assert (task.id, jobs.shop.sent("emit")) == (jobs.id, [])


@pytest.mark.parametrize(("item", "window"), [(0, 256), ("x" * 2**17, 2)], ids=["items", "bytes"])
async def j13_emit_waits_for_room_after_a_window(item, window):
    async with running() as jobs:
        shop = jobs.shop
        shop.holding = {"emit"}
        emitting = asyncio.create_task(emit_all(await jobs.attempts.get(), [item] * 1000))
        for rounds, reply in enumerate((shop.pass_on, lambda line: shop.fail(line, "ATTEMPT_ENDED")), 1):
            while "line" not in (line := await shop.held()):
                pass
            await idle()
            assert sum(len(it["items"]) for it in shop.sent("emit")) == rounds * window
            reply(line)
        with raises(AttemptEnded, "ATTEMPT_ENDED"):
            await emitting


async def j13_concurrent_emits_keep_their_order_and_share_one_wait():
    async def body(task):
        await asyncio.gather(*map(task.emit, range(1000)))

    async with running(body) as jobs:
        assert await read(jobs.output()) == [*range(1000), "succeeded"]
        assert sum("line" in it for it in jobs.shop.sent("emit")) == 1


async def j13_an_item_leaves_although_the_function_awaits_nothing_else():
    async with running() as jobs:
        task, written = await jobs.attempts.get(), []
        jobs.shop.shards._objects.store.channel.write = written.append
        await task.emit("a")
        assert b'"emit"' in written[0]


async def j13_readers_share_their_waits_but_neither_a_first_read_nor_a_past_end():
    async with running() as jobs, aclosing(jobs.output()) as slow:
        await (await jobs.attempts.get()).emit("a")
        await anext(slow)
        jobs.shop.lines.clear()
        readers = await started(asyncio.gather(*(read(jobs.output()) for _ in range(3))))
        await jobs.start()
        assert await readers == [["a", "cancelled"]] * 3
        assert await read(slow) == ["cancelled"]
        assert ["wait" in it for it in jobs.shop.sent("follow")] == [False, False, False, True, True]


async def j13_a_reader_gets_an_error_when_its_server_stops():
    async with running() as jobs:
        waiting = await started(read(jobs.output()))
        jobs.shop.holding = {"follow"}
        beginning = await started(jobs.output())
        ShardMiddleware(None, jobs.shop.shards)._end_followers()
        for reading in (waiting, beginning, read(jobs.output())):
            with raises(NotRun, "UNREACHABLE", "stopping"):
                await reading


async def j13_a_task_that_a_new_object_starts_and_cancels_at_once_reads_as_cancelled():
    async with running() as jobs:
        async with jobs.kind.open("b") as job:
            task_id = jobs.work.start(job, name="n")
            job.cancel("n")
        assert await read(jobs.work.output("b", id=task_id)) == ["cancelled"]


async def j13_a_start_beyond_the_limit_of_changes_leaves_no_task_and_no_output():
    async with running() as jobs:
        async with jobs.kind.open("a") as job:
            for _ in range(9999):
                job.log("many").append(0)
            with raises(ObjectError, "INVALID_STATE", "10000"):
                jobs.work.start(job)
        assert jobs.shop.sent("commit")[-1].keys().isdisjoint({"sends", "outputs"})


async def j13_a_task_without_an_output_has_no_id_and_no_items():
    async with running(output=None) as jobs:
        assert jobs.id is None and "outputs" not in jobs.shop.sent("commit")[0]
        with raises(NotRun, "INVALID_FIELD", "output"):
            await (await jobs.attempts.get()).emit("a")
        with raises(NotRun, "INVALID_FIELD", "output"):
            jobs.output()


async def j13_a_bad_read_names_its_field():
    async with running() as jobs:
        for options in ({}, {"name": "n", "id": "1"}, *({"id": it} for it in (1, "0", "x", str(2**63)))):
            with raises(NotRun, "INVALID_FIELD", "id"):
                jobs.work.output("a", **options)
        with raises(NotRun, "INVALID_FIELD", "name"):
            jobs.work.output("a", name="")
        with raises(NotRun, "INVALID_FIELD", "after"):
            jobs.output(after=7)
        with raises(NotFound, "NOT_FOUND"):
            await jobs.work.output("a", name="other")


@pytest.mark.parametrize(
    "options",
    [
        {"keep_output": 60},
        {"output": socket.socket},
        {"output": True},
        *({"output": str, "keep_output": it} for it in (0, True, "1h", float("nan"), timedelta(days=366))),
    ],
)
def j13_a_bad_option_is_refused_at_the_start(options):
    kind = Kind("job", initial=int)
    with pytest.raises(InvalidOption, match="output"):
        kind.task(name="work", **options)(lambda _: None)
        TestShards(kinds=[kind])


async def j13_a_broken_connection_ends_an_emit_that_waits():
    jobs = Jobs()
    async with connected(jobs.kind) as (holder, _):
        assert (await holder.request("task"))["keep_output_ms"] == 3_600_000
        holder.send(ATTEMPT)
        emitting = asyncio.create_task(emit_all(await jobs.attempts.get(), range(1000)))
        await until(lambda: any("line" in it for it in holder.sent("emit")))
        holder.cut()
        with raises(AttemptEnded, "ATTEMPT_ENDED", "connection"):
            await emitting
