"""One cluster of app.py or app.mjs, and the judgements of `make demo NAME=load` and `make demo NAME=fleet`."""

import contextlib
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect
from xxhash import xxh3_64_intdigest

from chaos.links.judge import STEPS_ASIDE
from chaos.up.callers import Call
from testbed.clusters.fleet import Fleet
from testbed.clusters.units import Unit
from testbed.paths import NODE, PYTHON
from testbed.rows import Finding, Judge
from testbed.waiting import PATIENCE, poll

HERE = Path(__file__).resolve().parent
APPLICATIONS = {"python": (PYTHON, HERE / "app.py"), "node": (NODE, HERE / "app.mjs")}
LEADS, STARTED = "this process leads", "the application is started"
# So many keys stand for all. If there are no more shards, each has one of them.
KEYS = 24
CALLERS = 4
# The median call may take so many times as long as before, or at least this long.
SLOWDOWN, ALWAYS_QUICK_S = 3, 0.1


def median_s(calls: list[Call]) -> float:
    return statistics.median(it.ended - it.began for it in calls)


class Trial(Judge):
    def __init__(self, row: str, fleet: Fleet, language: str, findings: list[Finding]) -> None:
        super().__init__(row, findings)
        self.fleet = fleet
        self.language = language
        self.limiter_file = fleet.folder / "limiter"
        self.limiter_file.touch()

        names = (f"key-{number}" for number in range(20 * KEYS))
        self.keys = list({xxh3_64_intdigest(it.encode()) % fleet.shards: it for it in names}.values())[:KEYS]

    def add(self, count: int, **variables: object) -> list[Unit]:
        words = ("--key=path:/rooms/{key}", "--", *APPLICATIONS[self.language])
        return self.fleet.add(count, *words, LIMITER_FILE=self.limiter_file, **variables)

    def addresses(self) -> list[str]:
        return [it.public for it in self.fleet.running()]

    def call(self, address: str, key: str, way: str = "rooms") -> Call:
        made = Call(key, f"POST /{way}/{key}/add")
        made.attempt(address)
        made.ended = time.monotonic()
        made.unit = address
        return made

    def call_everything(self) -> list[Call]:
        """Each key is called once through each unit's gateway, and once through each application."""
        ways = [(address, key, way) for address in self.addresses() for key in self.keys for way in ("rooms", "any")]
        with ThreadPoolExecutor(CALLERS) as callers:
            return list(callers.map(lambda it: self.call(*it), ways))

    def await_service(self) -> list[Call]:
        """Repeats all calls until none fails, and returns the last round."""
        made: list[Call] = []

        def all_succeed() -> bool:
            made[:] = self.call_everything()
            return all(it.succeeded for it in made)

        poll(all_succeed, 1)
        self.expect_all_served(made)
        return made

    def expect_all_served(self, made: list[Call]) -> None:
        self.expect_none(f"failed calls, of {len(made)}", [it for it in made if it.failed])

    def expect_service_as(self, before: list[Call]) -> None:
        """From now on, and at the first try."""
        unready = [f"{it.name} says {it.health()!r}" for it in self.fleet.running() if not it.is_ready()]
        self.expect_none("unready units", unready)

        made = self.call_everything()
        self.expect_all_served(made)
        bound_s = max(SLOWDOWN * median_s(before), ALWAYS_QUICK_S)
        self.expect_at_most("milliseconds of the median call", round(1000 * median_s(made)), round(1000 * bound_s))

    def expect_at_least(self, what: str, count: int, least: int) -> None:
        self.note(Finding(what, str(count), f"at least {least}", count >= least))

    def expect_at_most(self, what: str, count: int, most: int) -> None:
        self.note(Finding(what, str(count), f"at most {most}", count <= most))

    def expect_nobody_stepped_aside(self) -> None:
        self.expect_none("lines that a unit steps aside", self.fleet.lines(STEPS_ASIDE))

    @contextlib.contextmanager
    def nothing_changes(self) -> Iterator[None]:
        fleet = self.fleet
        shards = fleet.stored_shards()
        earlier = {*fleet.lines(LEADS), *fleet.lines(STARTED)}
        yield
        moved = [new for old, new in zip(shards, fleet.stored_shards(), strict=True) if old != new]
        self.expect_none("shards with another owner or epoch", moved)
        self.expect_nobody_stepped_aside()
        self.expect_none("new leaders", [it for it in fleet.lines(LEADS) if it not in earlier])
        self.expect_none("restarted applications", [it for it in fleet.lines(STARTED) if it not in earlier])

    @contextlib.contextmanager
    def bystanders_stay(self) -> Iterator[None]:
        """A client in a room of each shard keeps its socket throughout the block."""

        def ending(socket: ClientConnection) -> ConnectionClosed | None:
            try:
                socket.send("still there?")
                socket.recv(PATIENCE)
            except ConnectionClosed as closed:
                return closed
            return None

        addresses = self.addresses()
        with contextlib.ExitStack() as opened:
            sockets = []
            for number, key in enumerate(self.keys):
                url = f"ws://{addresses[number % len(addresses)]}/rooms/{key}/echo"
                sockets.append(opened.enter_context(connect(url, proxy=None, ping_interval=None, open_timeout=PATIENCE)))
                sockets[-1].recv(PATIENCE)
            yield
            self.expect_none("closed sockets in other rooms", list(filter(None, map(ending, sockets))))
