"""An executor that is slow to accept connections keeps its shards and its attempts. One that refuses them does not."""

import contextlib
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from system.up.programs import SOURCE, key_in
from testbed.calls import BROKEN, call, connect, send
from testbed.paths import NODE
from testbed.waiting import wait_for

pytestmark = pytest.mark.slow

TASKS = 300
# Three times as long as it takes to find an executor unreachable, or an attempt silent.
LOAD_S = 35
EMPTIED = "unreachable from every gateway"


class Service:
    """Units of busy.mjs, which describes the orders and the notes."""

    def __init__(self, units):
        self.units = units
        self.folder = units.folder / "busy"
        self.folder.mkdir()

    def start(self, *names):
        command = ("--", NODE, SOURCE.with_name("busy.mjs"))
        started = [self.units.up(name, *command, BUSY_FOLDER=self.folder) for name in names]
        self.units.await_start(*started)
        return started

    def order(self, name, unit=None):
        self._file(name, unit).touch()

    def notes(self, name, unit=None):
        file = self._file(name, unit)
        return file.read_text().splitlines() if file.exists() else []

    def shards_of(self, unit):
        return {it["shard"] for it in self.units.assignments() if it["address"] == unit.address("application")}

    def has_emptied_an_executor(self):
        return any(EMPTIED in it.output() for it in self.units.running())

    @contextlib.contextmanager
    def streaming(self, unit):
        """Reads a stream of the unit's application in the background. Gives the list to which its lines are added."""
        lines = []

        def read(response):
            # The gateway cuts the stream of an executor that it finds unreachable.
            with contextlib.suppress(*BROKEN):
                for line in response:
                    lines.append(line.decode().strip())

        with contextlib.closing(send(unit.public, "GET /stream")) as connection, ThreadPoolExecutor(1) as pool:
            reading = pool.submit(read, connection.getresponse())
            try:
                yield lines
            finally:
                self.order("stop")
            reading.result()

    def _file(self, name, unit):
        return self.folder / (f"{name}-{unit.address('application').split(':')[-1]}" if unit else name)


def test_c3_a_crowd_of_readers_at_busy_executors_moves_no_shard_and_replaces_no_attempt(units):
    """Node.js accepts one connection in each iteration of its loop, which here takes up to 0.4 s."""
    service = Service(units)
    addresses = [it.public for it in service.start("a", "b", "c")]

    def order(number):
        return call(addresses[0], f"POST /order/talk/k{number}").value

    def read(number, task_id):
        """A reader may time out, as behind any proxy."""
        try:
            answer = call(connect(addresses[number % 3], timeout=3 * LOAD_S), f"GET /read/k{number}/{task_id}")
        except BROKEN:
            return "no answer"
        return answer.value if answer.status == 200 else "no answer"

    with ThreadPoolExecutor(32) as pool:
        ids = list(pool.map(order, range(TASKS)))
    wait_for("all tasks to run", lambda: len(service.notes("attempts")) >= TASKS)

    with ThreadPoolExecutor(TASKS) as pool:
        service.order("load")
        time.sleep(2)
        reads = pool.map(read, range(TASKS), ids)
        time.sleep(LOAD_S)
        service.order("stop")
        ends = set(reads)

    assert ends - {"no answer"} == {"succeeded"}
    assert len(service.notes("attempts")) == TASKS
    assert not service.has_emptied_an_executor()


def test_c3_an_owner_that_answers_late_and_only_on_open_connections_keeps_its_shards_and_hears_its_attempts(units):
    service = Service(units)
    [first] = service.start("a")
    for shard in range(units.shards):
        assert call(first.public, f"POST /order/wait/{key_in({shard}, units.shards)}").status == 200
    wait_for("all tasks to run", lambda: len(service.notes("attempts")) == units.shards)

    # The attempts stay at the first unit, and send their heartbeats to the new owner.
    [owner] = service.start("b")
    moved = service.shards_of(owner)

    def has_heard_each_attempt(times):
        by_connection = Counter(service.notes("requests", owner))
        return sum(count >= times for count in by_connection.values()) >= len(moved)

    def has_harmed():
        return len(service.notes("attempts")) > units.shards or service.has_emptied_an_executor()

    wait_for("each attempt to have a connection", lambda: has_heard_each_attempt(2))
    with service.streaming(owner):
        service.order("stall", owner)
        wait_for("five more heartbeats on each connection", lambda: has_heard_each_attempt(7) or has_harmed(), 0.5, 90)
        assert not service.has_emptied_an_executor()
        assert len(service.notes("attempts")) == units.shards
        assert service.shards_of(owner) == moved


def test_c3_an_executor_that_refuses_new_connections_loses_its_shards_although_its_stream_flows(units):
    service = Service(units)
    healthy, refusing = service.start("a", "b")
    with service.streaming(refusing) as lines:
        service.order("refuse", refusing)
        wait_for("the stream to go on after the port has closed", lambda: lines.count("closed") >= 10)
        wait_for("its shards to move", lambda: len(service.shards_of(healthy)) == units.shards, 0.5)
