"""How long the page's views of objects take to load from a large database."""

import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from bench import LINE, SHARDS, Bench, Figure
from xxhash import xxh3_64_intdigest

from testbed.commands import run
from testbed.local_page import OVERVIEW, LocalPage, object_view
from testbed.waiting import wait_for

# A count stops above 100,000, so with ten kinds every object is counted.
KINDS, OBJECTS_EACH, ROUNDS = 10, 100_000, 5
RUNNING, WAITING = ("task:queued", "running"), ("task:queued", "waiting")
VIEWS = {
    "the overview": OVERVIEW,
    "a kind": ["keys?kind=job"],
    "a later page of a prefix": ["keys?kind=job&prefix=k9&after=k95"],
    "waiting tasks": ["counts", "tasks?kind=job&task=queued&state=waiting"],
    "an object": object_view("job", "k1"),
}


def fill(bench: Bench, count: int) -> None:
    """Stores so many objects of each kind, and a task for each `job`. SQL takes seconds, where calls would take minutes."""
    sql, shards = bench.database.sql, [xxh3_64_intdigest(f"k{it + 1}".encode()) % SHARDS for it in range(count)]
    rows = "FROM namespaces, unnest($1::int[]) WITH ORDINALITY AS given (shard, n), concat('k', n) AS key"
    for kind in ("job", *(f"kind-{it}" for it in range(1, KINDS))):
        sql(f"INSERT INTO objects SELECT namespace, $2, key, shard, 1, $3 {rows}", shards, kind, f'{{"text":"{LINE}"}}')
    sql(f"INSERT INTO lives SELECT namespace, 'job', key, n {rows}", shards)
    sql(
        "INSERT INTO messages (id, namespace, shard, kind, key, to_kind, to_key, method, args, due_at, life) "
        f"SELECT n, namespace, shard, 'job', key, 'job', key, 'task:queued', '[]', now(), n {rows}",
        shards,
    )
    sql("VACUUM ANALYZE")  # Or autovacuum would do it during the rounds.


def slowest(bench: Bench) -> Figure:
    """Milliseconds until all parts of a view have answered: the slowest load of any view, and that view's median."""
    [executor], count = bench.start_executors("task_runner"), bench.scaled(OBJECTS_EACH)
    run(bench.world.bin / "shard-manager", "objects", "secret", "--store", bench.store)
    page = LocalPage(bench.world, "--store", bench.store, "--manager", bench.world.manager_grpc, "--timeout=60s")
    executor.ask("POST /start/queued/0/1")
    wait_for("the task that the others wait for", lambda: page.counts() == {RUNNING: 1}, 0.1)
    fill(bench, count)

    def load(view: str) -> float:
        began = time.monotonic()
        with ThreadPoolExecutor(len(VIEWS[view])) as threads:
            list(threads.map(page.read, VIEWS[view]))
        return (time.monotonic() - began) * 1000

    figures = []
    for view in VIEWS:
        times = [load(view) for _ in range(ROUNDS)]
        figures.append(figure := Figure(max(times), statistics.median(times)))
        bench.say(f"{view}: slowest {figure.value:.0f} ms, median {figure.baseline:.0f}")
    assert page.counts() == {RUNNING: 1, WAITING: count}
    assert sum(it["objects"] for it in page.read("kinds")["kinds"]) == KINDS * count + 1
    return max(figures)
