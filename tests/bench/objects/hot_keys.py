"""Many calls of a method on one key, against many keys and against Durable Objects."""

from bench import KEYS, LINE, Bench, Figure
from durable_objects import Workerd
from rounds import Side, check_stored, compare, wrk
from slow_commits import slow_commits

ROOM_LINES, LINES_IN_A_TURN = 10_000, 1000
# How a Worker reaches its Durable Object. Cloudflare recommends the first.
WAYS = ("rpc", "fetch")


def total(bench: Bench, prefix: str) -> int:
    """The sum of the counters whose keys begin so."""
    return bench.value("SELECT sum((state->>'n')::int) FROM objects WHERE starts_with(key, $1)", prefix)


def against_many(bench: Bench) -> Figure:
    """Increments a second on one key, against on 1,000 keys, with slow commits."""
    [executor] = bench.start_executors("executor")
    hot = Side("one key", wrk(executor, "POST /counters/hot-", 1))
    many = Side(f"{KEYS:,} keys", wrk(executor, "POST /counters/many-", KEYS))
    assert all(executor.ask(f"POST /counters/many-{key}") == {"n": 1} for key in range(KEYS))
    with slow_commits(bench, "objects"):
        figure = compare(bench, hot, many)
    check_stored(total(bench, "hot-"), hot)
    check_stored(total(bench, "many-") - KEYS, many)
    return figure


def counter_against_workerd(bench: Bench) -> Figure:
    """Increments a second of one counter, against workerd's faster way."""
    [executor], workerd = bench.start_executors("executor"), Workerd(bench.world)
    ours = Side("objects", wrk(executor, "POST /counters/hot-", 1))
    theirs = [Side(f"workerd by {way}", wrk(workerd, f"POST /{way}/increment/{way}-", 1)) for way in WAYS]
    figure = compare(bench, ours, *theirs)
    check_stored(total(bench, "hot-"), ours)
    workerd = workerd.after_crash()
    for way, side in zip(WAYS, theirs, strict=True):
        check_stored(workerd.ask(f"GET /rpc/read/{way}-0")["n"], side)
    return figure


def room_against_workerd(bench: Bench) -> Figure:
    """Lines a second that are appended to one room with a long history, against workerd's faster way."""
    [executor], workerd = bench.start_executors("executor"), Workerd(bench.world)
    executor.ask(f"POST /append/room-0/{ROOM_LINES // LINES_IN_A_TURN}/{LINES_IN_A_TURN}")
    for way in WAYS:
        assert workerd.ask(f"POST /rpc/fill/{way}-0?lines={ROOM_LINES}&line={LINE}") == {"n": ROOM_LINES}
    ours = Side("objects", wrk(executor, "POST /rooms/room-", 1, LINE))
    theirs = [Side(f"workerd by {way}", wrk(workerd, f"POST /{way}/say/{way}-", 1, LINE)) for way in WAYS]
    figure = compare(bench, ours, *theirs)
    check_stored(bench.value("SELECT count(*) FROM entries WHERE value #>> '{}' = $1", LINE) - ROOM_LINES, ours)
    workerd = workerd.after_crash()
    for way, side in zip(WAYS, theirs, strict=True):
        check_stored(workerd.ask(f"GET /rpc/count/{way}-0?line={LINE}")["n"] - ROOM_LINES, side)
    return figure
