"""M15: pacing only delays. Each case reads items under timeouts that expire while the scheduler holds the reader back."""

import asyncio
import contextlib
import random

import anyio
import httpx2
import pytest
from leasehold import Kind
from leasehold._objects import scheduler
from rooms import opened

ITEMS, TIMEOUT_S, MAX_READS = list(range(20)), 0.002, 10_000
every_form = pytest.mark.parametrize("form", ["task", "message", "alarm"])


@pytest.fixture(autouse=True)
def busy(monkeypatch):
    """After most steps, the scheduler pauses for longer than the timeouts."""
    draw, charge = random.Random(1), scheduler.Scheduler.charge

    def charge_more(self, lane, began):
        charge(self, lane, began)
        self._pause_end = scheduler.now() + draw.choice([0, 2, 2, 2]) * scheduler.SLICE_S

    monkeypatch.setattr(scheduler.Scheduler, "charge", charge_more)


async def paced(form, work):
    """What `work` returns or raises in a task, a message or an alarm."""
    ended = asyncio.get_running_loop().create_future()

    async def run(_):
        try:
            result = await work()
            await asyncio.sleep(TIMEOUT_S)  # A stray cancellation would arrive here.
            ended.set_result(result)
        except BaseException as error:  # noqa: BLE001 - the test judges it
            ended.set_result(error)

    kind = Kind("reader", initial=int, on_alarm=run)
    method, task = kind.method(name="method")(run), kind.task(name="task")(run)
    async with opened(kind) as shop:
        async with kind.open("a") as turn:
            if form == "alarm":
                turn.alarm = kind.now()
            elif form == "task":
                task.start(turn)
            else:
                turn.send(method, "a")
        await shop.test.advance(1)
        return await ended


async def produce(put):
    for item in ITEMS:
        await asyncio.sleep(TIMEOUT_S / 2 * (item % 4))
        await put(item)


def result_before(cancel, item):
    """A future that gives `item`. `cancel` follows once its reader would have had that without pacing."""
    future = asyncio.get_running_loop().create_future()
    future.get_loop().call_soon(future.set_result, item)
    future.add_done_callback(lambda it: it.get_loop().call_soon(cancel))
    return future


async def futures_under_timeouts():
    async def read_one(item):
        async with asyncio.timeout(None) as timeout:
            return await result_before(lambda: expire(timeout), item)

    return [await read_one(item) for item in ITEMS]


def expire(timeout):
    with contextlib.suppress(RuntimeError):  # It was left already.
        timeout.reschedule(0)


async def a_queue(get):
    queue, items = asyncio.Queue(1), []
    async with asyncio.TaskGroup() as group:
        group.create_task(produce(queue.put))
        for _ in range(MAX_READS):
            with contextlib.suppress(TimeoutError):
                items.append(await get(queue))
            if items[-1:] == ITEMS[-1:]:
                return items


async def a_queue_under_timeouts():
    async def get(queue):
        async with asyncio.timeout(TIMEOUT_S):
            return await queue.get()

    return await a_queue(get)


async def a_queue_under_wait_for():
    return await a_queue(lambda queue: asyncio.wait_for(queue.get(), TIMEOUT_S))


class OtherTimeout:
    """Like that of aiohttp, it takes its cancellation back only if that has arrived."""

    def __enter__(self):
        self.task = asyncio.current_task()
        self.timer = self.task.get_loop().call_later(TIMEOUT_S, self.expire)

    def expire(self):
        self.task.cancel()

    def __exit__(self, kind, *_):
        self.timer.cancel()
        if kind is asyncio.CancelledError:
            self.task.uncancel()
            raise TimeoutError


async def a_queue_under_the_timeouts_of_another_library():
    async def get(queue):
        with OtherTimeout():
            return await queue.get()

    return await a_queue(get)


def a_timer(task):
    return task.get_loop().call_later(TIMEOUT_S, task.cancel)


def a_callback(task):
    return task.get_loop().call_later(TIMEOUT_S, lambda: task.cancel("too late"))


def a_watchdog(task):
    async def watch():
        await asyncio.sleep(TIMEOUT_S)
        task.cancel()

    return asyncio.create_task(watch())


@every_form
@pytest.mark.parametrize("start_timer", [a_timer, a_callback, a_watchdog])
async def j12_the_cancellation_of_a_hand_written_timeout_never_lands_after_its_block(form, start_timer):
    async def get(queue):
        task = asyncio.current_task()
        timer = start_timer(task)
        try:
            return await queue.get()
        except asyncio.CancelledError:
            task.uncancel()
            raise TimeoutError from None
        finally:
            timer.cancel()

    async def get_and_go_on(queue):
        item = await get(queue)
        await asyncio.sleep(0)  # A stray cancellation would arrive here.
        return item

    assert await paced(form, lambda: a_queue(get_and_go_on)) == ITEMS


async def read_anyio_stream(source):
    (send, receive), items = anyio.create_memory_object_stream(), []

    async def put(item):
        while not send.statistics().tasks_waiting_receive:  # So each item is handed to a reader that waits.
            await asyncio.sleep(0)
        await send.send(item)

    async def fill():
        with send:
            await source(put)

    async with anyio.create_task_group() as group:
        group.start_soon(fill)
        with receive, contextlib.suppress(anyio.EndOfStream):
            for _ in range(MAX_READS):
                with anyio.move_on_after(2 * TIMEOUT_S):
                    item = await receive.receive()
                    with anyio.CancelScope(shield=True):
                        await anyio.lowlevel.checkpoint()
                        items.append(item)
    return items


async def an_anyio_stream():
    return await read_anyio_stream(produce)


async def read_response(put):
    async def serve(reader, writer):
        async def write(item):
            writer.write(b"%d\n" % item)

        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")
        await produce(write)
        writer.close()

    async with (
        await asyncio.start_server(serve, "127.0.0.1", 0) as server,
        httpx2.AsyncClient(trust_env=False, timeout=600) as client,
        client.stream("GET", f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}") as response,
    ):
        async for line in response.aiter_lines():
            await put(int(line))


async def a_streamed_response():
    items = asyncio.Queue()
    await read_response(items.put)
    return [items.get_nowait() for _ in range(items.qsize())]


async def a_streamed_response_that_is_flushed_by_timeouts():
    return await read_anyio_stream(read_response)


@every_form
@pytest.mark.parametrize(
    "read",
    [
        futures_under_timeouts,
        a_queue_under_timeouts,
        a_queue_under_wait_for,
        a_queue_under_the_timeouts_of_another_library,
        an_anyio_stream,
        a_streamed_response,
        a_streamed_response_that_is_flushed_by_timeouts,
    ],
)
async def m15_pacing_loses_no_item(form, read):
    assert await paced(form, read) == ITEMS


@contextlib.asynccontextmanager
async def a_timeout():
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(None) as timeout:
            yield lambda: expire(timeout)


@contextlib.asynccontextmanager
async def a_task_group():
    async def fail():
        raise KeyError

    with pytest.raises(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            yield lambda: group.create_task(fail())


@contextlib.asynccontextmanager
async def a_cancel_scope():
    with anyio.CancelScope() as scope:
        yield scope.cancel


@every_form
@pytest.mark.parametrize("cancellable", [a_timeout, a_task_group, a_cancel_scope])
async def m15_a_result_arrives_before_a_later_cancellation_which_is_not_lost(form, cancellable):
    async def read_one(item, items):
        async with cancellable() as cancel:
            items.append(await result_before(cancel, item))
            await asyncio.Event().wait()

    async def read():
        items = []
        for item in ITEMS:
            await read_one(item, items)
        return items

    assert await paced(form, read) == ITEMS


@every_form
async def m15_a_plain_cancellation_arrives_with_its_message(form):
    async def wait_until_cancelled(task):
        await result_before(lambda: task.cancel("why"), None)
        await asyncio.Event().wait()

    async def count_cancellations():
        task = asyncio.current_task()
        left = []
        for _ in ITEMS:
            with pytest.raises(asyncio.CancelledError, match="why"):
                await wait_until_cancelled(task)
            left.append(task.uncancel())
        return left

    assert await paced(form, count_cancellations) == [0] * len(ITEMS)
