"""B4: the work for a crowd leaves the event loop to others."""

import asyncio
import itertools
from collections import Counter

import pytest
from leasehold import Live
from leasehold._objects import pacer
from leasehold._objects.live import gate, outbox
from live_boards import boards, settle
from support import until

CROWD = 100


@pytest.fixture
def work(monkeypatch):
    """The handlers and writes that have run. Each takes 10 ms of the pacer's clock, so five fill a slice."""
    done = []
    monkeypatch.setattr(pacer, "now", lambda: len(done) / 100)
    return done


class Socket:
    """A client that takes everything at once."""

    def __init__(self, world, work, key="a"):
        self.work, self.received, self.code = work, [], None
        self.to_send = asyncio.Queue()
        self.route = asyncio.create_task(world.live.accept(key, self, None))

    async def receive(self):
        return await self.to_send.get()

    async def send(self, data):
        self.work.append("write")
        self.received.append(data)

    async def close(self, code, reason):
        self.code = code


class Room(Live):
    def connect(self, connection):
        connection.send("welcome")

    def message(self, connection, data):
        self.broadcast(data)


async def enter(world, work, count, key="a"):
    sockets = [Socket(world, work, key) for _ in range(count)]
    await until(lambda: all(it.received for it in sockets))
    return sockets


async def b4_the_handlers_and_writes_of_a_crowd_are_spread_over_iterations_of_the_loop(work):
    class Busy(Live):
        def connect(self, connection):
            work.append("connect")
            connection.send("welcome")

        def message(self, connection, data):
            work.append("message")
            connection.send(data)

        def disconnect(self, connection):
            work.append("disconnect")

    counts = []

    async def count_until(total):
        while len(work) < total:
            counts.append(len(work))
            await asyncio.sleep(0)

    async with boards(Busy) as world:
        sockets = [Socket(world, work) for _ in range(CROWD)]
        for total, data in ((2 * CROWD, "hi"), (4 * CROWD, None)):
            await count_until(total)
            for socket in sockets:
                socket.to_send.put_nowait(data)
        await count_until(5 * CROWD)

    assert Counter(work) == {"connect": CROWD, "message": CROWD, "write": 2 * CROWD, "disconnect": CROWD}
    # A slice begins within an iteration, so one iteration may see the ends of two.
    assert max(after - before for before, after in itertools.pairwise([*counts, len(work)])) <= 12


async def b4_another_room_and_a_newcomer_do_not_wait_for_what_a_crowd_is_owed(work):
    async with boards(Room) as world:
        *_, last = await enter(world, work, CROWD)
        (neighbour,) = await enter(world, work, 1, "b")
        await world.live.use("a", lambda room: [room.broadcast("news") for _ in range(10)])

        neighbour.to_send.put_nowait("hi")
        newcomer = Socket(world, work)
        while not newcomer.received or "hi" not in neighbour.received:
            await asyncio.sleep(0)

        assert last.received == ["welcome"]
        await until(lambda: len(last.received) == 11)


@pytest.mark.parametrize(("messages", "code"), [(4, None), (7, 1013)])
async def b4_output_that_waits_for_its_turn_is_one_burst_up_to_the_bound(work, monkeypatch, messages, code):
    monkeypatch.setattr(outbox, "MAX_OUTBOX_BYTES", 200)
    async with boards(Room) as world:
        *_, last = await enter(world, work, 5 * CROWD)
        for _ in range(messages):
            await world.live.use("a", lambda room: room.broadcast("x" * 100))

        await until(lambda: last.code or len(last.received) > messages)
        assert last.code == code


async def b4_arrivals_wait_while_the_gate_holds_output_for_too_many_receivers(monkeypatch):
    monkeypatch.setattr(gate, "MAX_HELD_BYTES", 3 * gate.RECEIVER_BYTES)
    async with boards() as world:
        ann, *_ = [await world.join(name) for name in ("ann", "bob", "cy")]
        world.database.hold_commits()
        ann.send("one")
        await until(lambda: world.database.held)
        world.connect("dee")
        await settle()
        assert "connect dee" not in world.marks

        world.database.answer_commits()
        await until(lambda: "connect dee" in world.marks)


async def n5_a_client_that_leaves_without_a_message_while_it_is_queued_gets_no_handler(work):
    class Listing(Live):
        def connect(self, connection):
            work.append("connect")
            connection.send("welcome")

        def disconnect(self, connection):
            work.append("disconnect")

    async with boards(Listing) as world:
        await enter(world, work, 1)
        crowd = [Socket(world, work) for _ in range(CROWD)]
        leaver = Socket(world, work)
        leaver.to_send.put_nowait(None)
        last = Socket(world, work)
        await until(lambda: all(it.received for it in [*crowd, last]))

        assert (work.count("connect"), work.count("disconnect")) == (CROWD + 2, 0)
