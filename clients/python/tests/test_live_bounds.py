"""N6: the bounds of live objects that the contract cannot say. And N2 and N3 as a seeded property."""

import asyncio
import gc
import json
import os
import random
import sys
import time

import pytest
from leasehold._objects.live import back_off, pump, saver
from live_boards import Board, boards, settle
from simulated_clock import simulate_time
from support import PATIENCE_S, forever, until

# The long form has 100,000.
ROOMS = int(os.environ.get("LIVE_ROOMS", "600"))


class StuckSocket:
    """A reader that takes nothing."""

    code = None

    async def send(self, data):
        await forever()

    async def close(self, code, reason):
        self.code = code


class Flood:
    """A client that sends as fast as it is read."""

    count = 0

    def __init__(self, message):
        self.message = message

    async def receive(self):
        await asyncio.sleep(0)
        self.count += 1
        return self.message

    async def send(self, data):
        pass

    async def close(self, code, reason):
        pass


async def n6_a_socket_is_not_read_while_unsaved_input_is_at_its_bound():
    async with boards() as world:
        world.database.hold_commits()
        flood = Flood("x" * 32 * 1024)
        route = asyncio.create_task(world.live.accept("a", flood, "ann"))
        await until(lambda: world.database.held)
        for _ in range(3):
            await settle()
        # Eight messages fit the budget of each of two saves, and two more wait.
        assert 10 <= flood.count <= 18

        world.database.answer_commits()
        await until(lambda: flood.count > 50)
        route.cancel()


async def n6_the_limit_of_a_message_is_in_bytes_and_earlier_messages_are_handled():
    async with boards(max_message_bytes=4) as world:
        ann = world.connect("ann")
        for message in ("éé", "ééé", "late"):
            ann.send(message)
        assert (await ann.receive(), await ann.closed(), world.database.notes()) == ("éé", 1009, ["éé"])


async def n6_a_reader_without_progress_is_closed_but_a_large_message_gets_more_time(monkeypatch):
    monkeypatch.setattr(pump, "WRITE_S", 0.05)
    async with boards() as world:
        small, large = StuckSocket(), StuckSocket()
        routes = [asyncio.create_task(world.live.accept("a", it, size)) for it, size in ((large, 2**21), (small, 1))]
        await until(lambda: "connect 1" in world.marks)
        await world.live.use("a", lambda board: [it.send(bytes(it.value)) for it in board.connections])
        await routes[1]
        assert (small.code, large.code, await world.names()) == (1013, None, [2**21])
        assert (await world.test.revoke(0)).handed_over
        routes[0].cancel()


class Leaving(Flood):
    """A client that has sent 200 messages, and closed its socket."""

    async def receive(self):
        await super().receive()
        return self.message if self.count <= 200 else None

    async def send(self, data):
        raise BrokenPipeError


async def n5_messages_that_arrived_before_a_write_found_the_socket_closed_are_handled():
    async with boards(idle=0) as world:
        await world.live.accept("a", Leaving("x" * 10_000), "ann")
        await until(lambda: "end" in world.marks)
        assert len(world.database.notes()) == 200


async def n5_a_busy_event_loop_still_handles_the_last_messages_of_a_closed_socket(monkeypatch):
    class LeavingSlowly(Leaving):
        async def receive(self):
            time.sleep(0.002)  # noqa: ASYNC251 - the test blocks the event loop on purpose
            return await super().receive()

    monkeypatch.setattr(pump, "LAST_MOMENT_S", 0.02)
    async with boards(idle=0) as world:
        await world.live.accept("a", LeavingSlowly("x"), "ann")
        await until(lambda: "end" in world.marks)
        assert len(world.database.notes()) == 200


async def n5_a_socket_that_is_silent_after_a_failed_write_ends_its_route(monkeypatch):
    class Silent(Leaving):
        async def receive(self):
            return await super().receive() or await forever()

    monkeypatch.setattr(pump, "LAST_MOMENT_S", 0.02)
    async with boards(idle=0) as world:
        await world.live.accept("a", Silent("x"), "ann")
        await until(lambda: "disconnect ann" in world.marks)


async def n6_messages_count_in_the_load_of_their_shard():
    async with boards() as world:
        for key in "aab":
            await world.join("ann", key)
        assert world.test.load_of(0) == 3


async def n6_memory_is_flat_over_rooms_that_open_and_close():
    class Quiet(Board):
        def __init__(self):
            self.marks = []

        def save(self, board):
            """The testkit's database would grow with a write."""

    async def visit(key):
        client = world.connect("ann", key)
        client.send("one")
        await client.receive()
        client.close()
        await client.closed()

    async def blocks_after(numbers):
        for at in range(0, len(numbers), 100):
            await asyncio.gather(*(visit(str(it)) for it in numbers[at : at + 100]))
            world.database.requests.clear()
        await until(lambda: 'live_instances{kind="board"} 0' in world.test.shards._objects.metrics())
        await settle()
        gc.collect()
        return sys.getallocatedblocks()

    # Slow callbacks are logged in debug mode, and pytest keeps what is logged.
    asyncio.get_running_loop().set_debug(False)
    async with boards(Quiet, idle=0, patience=PATIENCE_S + ROOMS / 100) as world:
        before = await blocks_after(range(200))
        after = await blocks_after(range(200, 200 + ROOMS))
        print(f"{ROOMS} rooms: {before} blocks before, {after} after")
        # A leak of one block for each room would exceed this.
        assert after - before < 500


@pytest.mark.parametrize("seed", range(12))
async def n2_n3_whatever_a_client_has_received_is_stored_through_any_faults(seed, monkeypatch):
    simulate_time(monkeypatch)
    monkeypatch.setattr(back_off, "FIRST_PAUSE_S", 0)
    monkeypatch.setattr(saver, "RETRY_PAUSE_S", 0.01)
    chance = random.Random(seed)
    received, unstored, confirmed = set(), [], set()

    def note_confirmed(answer):
        """Collects the notes that the holder has reported as committed, or has read."""
        if answer["type"] == "entries":
            confirmed.update(json.loads(text) for _, text in answer["entries"])
        elif answer["type"] == "committed":
            [commit] = [it for it in database.sent("commit") if it["line"] == answer["to"]]
            confirmed.update(json.loads(text) for log in commit.get("entries", ()) for _, text in log["changes"])

    class Varied(Board):
        async def message(self, connection, data):
            for _ in range(chance.randrange(3)):
                await asyncio.sleep(0)
            if data != "?" and chance.random() < 0.5:
                connection.send(data)
            super().message(connection, data)

    class Client:
        """Checks each message against the holder's answers at the moment when it is written."""

        def __init__(self):
            self.to_send = asyncio.Queue()
            self.route = asyncio.create_task(world.live.accept("a", self, "ann"))

        async def receive(self):
            return await self.to_send.get()

        async def send(self, data):
            received.update(data.split())
            unstored.extend(set(data.split()) - confirmed)

        async def close(self, code, reason):
            assert code == 1012

    async def heal():
        database.refusals.clear()
        database.answer_commits()

    async def move(how):
        moving = asyncio.create_task(how(0))
        for _ in range(chance.randrange(20)):
            await asyncio.sleep(0)
        await heal()
        await moving
        await world.test.assign(0)

    async def disturb():
        match chance.randrange(12):
            case 0:
                await move(chance.choice([world.test.revoke, world.test.lose]))
            case 1:
                world.test.fail_next_commit(stored=chance.random() < 0.5)
            case 2:
                database.refusals["commit"] = "STORE_UNAVAILABLE"
            case 3 if database.held is None:
                database.hold_commits()
            case 4:
                chance.choice(clients).to_send.put_nowait(None)
            case _:
                await heal()

    async with boards(Varied) as world:
        database = world.database
        database.link.watch_answers(note_confirmed)
        clients = [Client() for _ in range(3)]
        for number in range(400):
            for client in clients:
                if client.route.done():
                    client.route.result()
            clients = [Client() if it.route.done() else it for it in clients]
            chance.choice(clients).to_send.put_nowait("?" if chance.random() < 0.2 else str(number))
            if chance.random() < 0.3:
                await disturb()
            for _ in range(chance.randrange(8)):
                await asyncio.sleep(0)
            # The holder pauses after a failed write, so time must pass too.
            await asyncio.sleep(chance.choice([0, 0, 0.05]))

        await move(world.test.revoke)
        await asyncio.gather(*(it.route for it in clients))
        notes = database.notes()
        assert unstored == [] and len(received) > 50
        assert received <= set(notes) and len(set(notes)) == len(notes)
        assert await world.live.use("a", lambda board: board.notes) == notes


async def n6_a_burst_of_blocking_messages_gives_the_event_loop_turns():
    order = []

    class Busy(Board):
        def message(self, connection, data):
            order.append("message")
            asyncio.get_running_loop().call_soon(order.append, "turn")
            time.sleep(0.06)
            connection.send(data)

    async with boards(Busy) as world:
        client = world.connect("ann")
        for _ in range(4):
            client.send("x")
        for _ in range(4):
            await client.receive()
        assert order == ["message", "turn"] * 4
