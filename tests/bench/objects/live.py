"""Live objects: edits in rooms of WebSockets against Durable Objects, and what idle sockets and past rooms cost.

An edit has 100 bytes. It is stored, and only then sent to all sockets of its room. It counts when the last one has it.
"""

import json
import statistics
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import deployed
from bench import HERE, Bench, Figure
from durable_objects import Workerd
from rounds import Side, compare
from tasks import STATEMENTS
from turns import resident_mib

from testbed.calls import call, connect
from testbed.processes import Child
from testbed.waiting import PATIENCE, wait_for

ROOMS, SOCKETS_EACH = 50, 10
WARM_UP_S = 6
# The rounds that measure the delay, and the seconds of one side in each.
DELAY_ROUNDS, DELAY_S = 3, 2
IDLE_SOCKETS = 10_000
SETTLE_S = 2
# It is longer than the 15 s between two pings of the TypeScript package.
IDLE_S = 16
VISITED_ROOMS, VISIT_STEPS = 100_000, 10
STEP_PATIENCE_S = 300
# The heap of Node.js needs about two steps to reach its working size.
BASELINE_STEP = 3

set_up = partial(deployed.start_units, program="live_unit")


class Edits(NamedTuple):
    # In each room. The next edit is sent when the last socket has an earlier one.
    in_flight: int = 0
    # In all rooms together, at random moments.
    per_second: int = 0


BUSY, LONE, QUIET, NONE = Edits(in_flight=10), Edits(in_flight=1), Edits(per_second=50), Edits()


class Round(NamedTuple):
    """What editors.mjs reports."""

    # How many edits each room got, also outside the measured time.
    sent: dict[str, int]
    seconds: float
    delays_ms: list[float]


class Editors:
    """The clients of one server's rooms. Each of `urls` lacks only the key, and a room's sockets spread over them."""

    def __init__(self, bench: Bench, name: str, urls: list[str], rooms: int = ROOMS) -> None:
        self.bench = bench
        self.name = name
        self.urls = urls
        self.keys = [f"{name}-{number}" for number in range(rooms)]
        self.sent: Counter[str] = Counter()

    def round(self, edits: Edits, seconds: int, meanwhile: Callable[[], None] | None = None) -> Round:
        """Connects, edits for so long, and disconnects. `meanwhile` is called when the measured time begins."""
        plan = edits._asdict() | {"urls": self.urls, "keys": self.keys, "sockets": SOCKETS_EACH, "seconds": seconds}
        command = [deployed.BENCH_NODE, HERE / "editors.mjs", json.dumps(plan)]
        output = self.bench.world.folder / "editors.out"
        with output.open("wb") as file:
            clients = Child(self.bench.world, "editors", command, stdout=file)

        if meanwhile:
            wait_for("all sockets", lambda: output.read_text() or clients.must_run(), 0.05, 2 * PATIENCE)
            meanwhile()
            assert output.read_text() == "begin\n", "the round has ended too early"

        assert clients.exit_code(seconds + PATIENCE) == 0, clients.log_tail()
        result = Round(**json.loads(output.read_text().splitlines()[-1]))
        self.sent.update(result.sent)
        return result

    def side(self, edits: Edits) -> Side:
        def load(seconds: int) -> tuple[int, float]:
            result = self.round(edits, seconds)
            return len(result.delays_ms), result.seconds

        return Side(f"{self.name} with {edits.in_flight} in flight", load)

    def check_stored(self, rows: dict[str, int]) -> None:
        """Each room has one row for each edit."""
        wrong = {key: (rows.get(key), sent) for key, sent in self.sent.items() if rows.get(key) != sent}
        assert not wrong, f"the rows and the edits of rooms: {wrong}"


def on_units(bench: Bench, rooms: int = ROOMS) -> Editors:
    return Editors(bench, "objects", [f"ws://{it.public}/keyed/" for it in bench.world.running()], rooms)


def on_workerd(bench: Bench, workerd: Workerd, way: str) -> Editors:
    return Editors(bench, f"workerd-{way}", [f"ws://{workerd.address}/{way}/connect/"])


def stored_edits(bench: Bench) -> dict[str, int]:
    return dict(bench.database.sql("SELECT key, count(*) FROM entries GROUP BY key"))


def against_workerd(bench: Bench) -> dict[str, Figure]:
    """Edits a second, and the median milliseconds of an edit. The figures share their processes."""
    workerd = Workerd(bench.world)
    ours = on_units(bench)
    batched = on_workerd(bench, workerd, "batched")
    # An edit that comes alone has nothing to share a commit with, and would only wait for the batch's timer.
    direct = on_workerd(bench, workerd, "direct")

    # Only ours needs this, because its sockets and its storage are JavaScript too.
    ours.round(BUSY, bench.scaled(WARM_UP_S))
    figures = {
        "live_lone_edit_vs_workerd": compare(bench, ours.side(LONE), direct.side(LONE), round_s=2),
        "live_vs_workerd": compare(bench, ours.side(BUSY), batched.side(BUSY)),
        "live_delay_vs_workerd": median_delays(bench, ours, direct),
    }

    ours.check_stored(stored_edits(bench))
    workerd = workerd.after_crash()
    for theirs in (batched, direct):
        theirs.check_stored({key: workerd.ask(f"GET /rpc/edits/{key}")["n"] for key in theirs.keys})
    return figures


def median_delays(bench: Bench, ours: Editors, theirs: Editors) -> Figure:
    """Milliseconds from an edit until its room's last socket has it, while edits are few."""
    sides = (ours, theirs)
    delays: dict[Editors, list[float]] = {side: [] for side in sides}
    for number in range(bench.scaled(DELAY_ROUNDS)):
        for side in reversed(sides) if number % 2 else sides:
            delays[side] += side.round(QUIET, bench.scaled(DELAY_S)).delays_ms

    for side in sides:
        bench.percentiles(f"edits at {QUIET.per_second} a second, {side.name}", delays[side])
    return Figure(statistics.median(delays[ours]), statistics.median(delays[theirs]))


def idle_statements(bench: Bench) -> Figure:
    """Statements to the database while many sockets are idle, against in as long a time without sockets."""
    seconds = bench.scaled(IDLE_S)
    counts: list[int] = []

    def count_statements() -> None:
        time.sleep(SETTLE_S)
        bench.database.sql("SELECT pg_stat_statements_reset()")
        time.sleep(seconds)
        statements = bench.database.sql(STATEMENTS)

        counts.append(sum(calls for calls, _ in statements))
        bench.say(f"{counts[-1]} statements in {seconds} s")
        for calls, query in statements[:8]:
            bench.say(f"{calls} times: {' '.join(query.split()):.70}")

    bench.database.sql("CREATE EXTENSION pg_stat_statements")
    count_statements()

    editors = on_units(bench, bench.scaled(IDLE_SOCKETS // SOCKETS_EACH))
    editors.round(NONE, SETTLE_S + seconds + 1, meanwhile=count_statements)
    editors.check_stored(stored_edits(bench))

    without_sockets, with_sockets = counts
    return Figure(with_sockets, without_sockets)


def memory_growth(bench: Bench) -> Figure:
    """MiB of application and holder after all rooms have opened and closed, against after the first 30,000."""
    [unit] = bench.world.running()
    application = unit.application()
    address = unit.address("application")
    step = bench.scaled(VISITED_ROOMS // VISIT_STEPS)

    sizes = []
    began = time.monotonic()
    for first in range(0, VISIT_STEPS * step, step):
        visit = f"POST /visit/{first}/{first + step}"
        assert call(connect(address, timeout=STEP_PATIENCE_S), visit, **unit.proof(visit)).status == 200
        wait_for("all instances to end", lambda: call(address, "GET /instances", **unit.proof("GET /instances")).value == 0)
        sizes.append(resident_mib(application))
    bench.say(f"{time.monotonic() - began:.0f} s; MiB of application and holder after each {step:,} rooms: {sizes}")

    assert stored_edits(bench) == {str(key): 1 for key in range(VISIT_STEPS * step)}, "not each room has its one edit"
    return Figure(sum(sizes[-1]), sum(sizes[BASELINE_STEP - 1]))
