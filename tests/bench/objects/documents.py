"""Live documents: what a long history adds to a load and to the rows, and the time to open one beside Hocuspocus.

A document is worst just before a snapshot. So a trigger keeps each row that is written, and the figures measure copies
of the log as it was at that moment. It has the most rows if each edit has a save, and the most updates if they share saves.
"""

import base64
import json
import random
import statistics
from collections.abc import Callable
from functools import partial
from itertools import groupby
from typing import Any, NamedTuple

import deployed
from bench import HERE, Bench, Figure, Server, npm_project, ratio

from testbed.calls import call, connect
from testbed.commands import run
from testbed.paths import PYTHON
from testbed.ports import free_port

EDITS, MIN_EDITS = 200_000, 6000
# The last edits get a save each. The earlier ones share saves, or the run would take many minutes.
LONE_EDITS, EDITS_IN_A_SAVE = 3000, 50
# These leave a snapshot of 1 MB.
EDITS_OF_LARGE, LONE_EDITS_OF_LARGE = 540_000, 6000
WARM_UP_ROUNDS, ROUNDS = 10, 30
PATIENCE_S = 900

# The size of a row includes its header and its other columns, and is that before any compression.
KEEP_WRITTEN = (
    "CREATE TABLE public.written (place text, size int, value text)",
    """CREATE FUNCTION public.keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO public.written VALUES (NEW.place,
            pg_column_size(ROW(NEW.life, NEW.receipt, NEW.bytes, NEW.name, NEW.place)) + length(NEW.value::text),
            NEW.value::text);
        RETURN NULL;
    END $$""",
    "CREATE TRIGGER keep AFTER INSERT ON stored_entries FOR EACH ROW EXECUTE FUNCTION public.keep()",
)

set_up = partial(deployed.start_units, program="document_unit", units=1, python=PYTHON)
# Opens the document with this key. Returns the milliseconds, and the length of the text.
Opener = Callable[[str], tuple[float, int]]


class Row(NamedTuple):
    size: int
    entry: dict[str, Any]


class Cycle(NamedTuple):
    """A log just before a snapshot, and that snapshot. Both are the same document."""

    before: list[Row]
    snapshot: list[Row]

    @property
    def snapshot_bytes(self) -> bytes:
        return b"".join(base64.b64decode(row.entry["data"]) for row in self.snapshot)[4:]


def keystrokes(first_edits: int, edits: int) -> list[str]:
    return run(deployed.BENCH_NODE, HERE / "keystrokes.mjs", first_edits, edits).split()


def ask(bench: Bench, request: str, body: object = None) -> Any:
    [unit] = bench.world.running()
    answer = call(connect(unit.address("application"), timeout=PATIENCE_S), request, body, **unit.proof(request))
    assert answer.status == 200, answer.text
    return answer.value


def write(bench: Bench, saves: list[list[str]]) -> list[Row]:
    """Edits a new document. Returns all rows that were written for it, in the order of their numbers."""
    for statement in KEEP_WRITTEN:
        bench.database.sql(statement)
    ask(bench, "POST /edit/original", saves)
    bench.database.sql("DROP TRIGGER keep ON stored_entries")
    rows = bench.database.sql("SELECT size, value FROM public.written ORDER BY substr(place, 2)::bigint")
    return [Row(size, json.loads(value)) for size, value in rows]


def worst_cycle(bench: Bench, rows: list[Row]) -> Cycle:
    """The one with the most rows."""
    runs = [list(its) for _, its in groupby(rows, lambda row: "snapshot" in row.entry)]
    # The first run may be cut, and the last one unfinished.
    starts = [at for at in range(1, len(runs) - 3) if "snapshot" in runs[at][0].entry]
    assert starts, "the rows have no two snapshots"
    cycles = [Cycle(runs[at] + runs[at + 1], runs[at + 2]) for at in starts]

    worst = max(cycles, key=lambda it: len(it.before))
    bench.say(f"{len(worst.before):,} rows before a snapshot of {len(worst.snapshot_bytes):,} bytes")
    return worst


def copy(bench: Bench, rows: list[Row], key: str) -> None:
    ask(bench, f"POST /copy/{key}", [row.entry for row in rows])


def mean_ms(bench: Bench, sides: dict[str, tuple[Callable[[str], object], Opener]]) -> dict[str, float]:
    """Each side can make a document and open it. Each document is opened once.

    A garbage collection takes as long as a load. So the order is random, and the result is a mean and not a median.
    """
    rounds = range(WARM_UP_ROUNDS + bench.scaled(ROUNDS))
    for number in rounds:
        for name, (make, _) in sides.items():
            make(f"{name}-{number}")
    bench.database.sql("VACUUM ANALYZE")

    times: dict[str, list[float]] = {name: [] for name in sides}
    lengths = set()
    order = random.Random(0)
    for number in rounds:
        for name in order.sample(list(sides), len(sides)):
            _, open_document = sides[name]
            ms, length = open_document(f"{name}-{number}")
            times[name].append(ms)
            lengths.add(length)

    assert len(lengths) == 1, f"the texts differ: {lengths}"
    means = {name: statistics.mean(its[WARM_UP_ROUNDS:]) for name, its in times.items()}
    bench.say(f"{lengths.pop():,} characters; " + ", ".join(f"{name} {ms:.1f} ms" for name, ms in means.items()))
    return means


def kb(rows: list[Row]) -> float:
    return sum(row.size for row in rows) / 1000


def load_growth(bench: Bench, name: str, cycle: Cycle) -> Figure:
    def load(key: str) -> tuple[float, int]:
        return ask(bench, f"GET /load/{key}")

    logs = {name: cycle.before, f"{name}-snapshot": cycle.snapshot}
    times = mean_ms(bench, {side: (partial(copy, bench, its), load) for side, its in logs.items()})
    return Figure(times[name], times[f"{name}-snapshot"])


def rows_growth(cycle: Cycle) -> Figure:
    return Figure(kb(cycle.before), len(cycle.snapshot_bytes) / 1000)


def written_in(cycle: Cycle) -> float:
    """The bytes of a cycle's rows against those of its updates, if each has a save of its own."""
    updates = [base64.b64decode(row.entry["data"])[4:] for row in cycle.before if "snapshot" not in row.entry]
    return sum(row.size for row in cycle.before) / sum(map(len, updates))


def growth(bench: Bench) -> dict[str, Figure]:
    """Milliseconds and kB at the worst moment against the snapshot alone, and all written kB against the updates'."""
    updates = keystrokes(0, max(bench.scaled(EDITS), MIN_EDITS))
    shared = updates[:-LONE_EDITS]
    saves = [shared[at : at + EDITS_IN_A_SAVE] for at in range(0, len(shared), EDITS_IN_A_SAVE)]
    rows = write(bench, saves + [[it] for it in updates[-LONE_EDITS:]])
    cycles = {"shared": worst_cycle(bench, rows[:-LONE_EDITS]), "lone": worst_cycle(bench, rows[-LONE_EDITS:])}

    bench.say(f"{kb([it for it in rows if 'snapshot' in it.entry]):,.0f} of {kb(rows):,.0f} written kB are snapshots")
    bench.say(f"edits with a save each write {written_in(cycles['lone']):.1f} times their bytes")
    bench.say("rows: " + ", ".join(f"{name} {ratio(rows_growth(cycle)):.2f}" for name, cycle in cycles.items()))
    return {
        "updates_load_growth": max((load_growth(bench, name, cycle) for name, cycle in cycles.items()), key=ratio),
        "updates_rows_growth": max(map(rows_growth, cycles.values()), key=ratio),
        "updates_written": Figure(kb(rows), sum(len(base64.b64decode(it)) for it in updates) / 1000),
    }


def against_hocuspocus(bench: Bench) -> dict[str, Figure]:
    """Milliseconds until a stock client has a document of 1 MB that is not in memory."""
    updates = keystrokes(bench.scaled(EDITS_OF_LARGE), LONE_EDITS_OF_LARGE)
    cycle = worst_cycle(bench, write(bench, [[it] for it in updates])[-LONE_EDITS_OF_LARGE:])
    bench.database.sql("CREATE TABLE public.hocuspocus (name text PRIMARY KEY, state bytea)")

    def start(program: str, *arguments: object) -> Server:
        port = free_port()
        path = npm_project("hocuspocus") / f"{program}.mjs"
        return Server(bench.world, program, [deployed.BENCH_NODE, path, port, *arguments], port)

    theirs = start("server", bench.store)
    client = start("client")
    [unit] = bench.world.running()

    def insert(key: str) -> None:
        bench.database.sql("INSERT INTO public.hocuspocus VALUES ($1, $2)", key, cycle.snapshot_bytes)

    def open_at(server: str, address: str, key: str) -> tuple[float, int]:
        return call(client.address, "POST /", {"server": server, "address": address, "key": key}).value

    open_ours = partial(open_at, "leasehold", unit.public)
    sides = {
        "worst": (partial(copy, bench, cycle.before), open_ours),
        "snapshot": (partial(copy, bench, cycle.snapshot), open_ours),
        "hocuspocus": (insert, partial(open_at, "hocuspocus", theirs.address)),
    }
    times = mean_ms(bench, sides)
    return {
        "open_vs_hocuspocus": Figure(times["worst"], times["hocuspocus"]),
        "open_snapshot_vs_hocuspocus": Figure(times["snapshot"], times["hocuspocus"]),
    }
