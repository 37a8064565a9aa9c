"""How long after a commit its messages take effect, and its entries reach their followers.

PostgreSQL notes the time of each commit, just before it waits for the disk. It runs on the same clock as the programs.
"""

import signal
import time

from bench import KEYS, Bench, Figure

from testbed.waiting import wait_for

SETTINGS = ("track_commit_timestamp=on",)
MESSAGES_PER_S, MESSAGES_FOR_S, TIMERS = 200, 15, 1_000_000
FOLLOWERS, ENTRIES_PER_S, ENTRIES_FOR_S = 2000, 10, 30

# Each entry of the logs with a name, in their order, with the Unix milliseconds of its commit.
COMMITS = """
SELECT key, value::text, extract(epoch FROM pg_xact_commit_timestamp(stored_entries.xmin))::float8 * 1000
FROM lives JOIN stored_entries USING (life) WHERE name = $1 ORDER BY key, place
"""
# $1 timers for each sender. Its first is due, and the others follow an hour apart.
INSERT_TIMERS = """
INSERT INTO messages (id, namespace, shard, kind, key, to_kind, to_key, method, args, due_at, life, name)
SELECT row_number() OVER (), namespace, shard, kind, key, 'counter', key, 'increment', '[]',
       now() + timer * interval '1 hour', life, timer::text
FROM objects JOIN lives USING (namespace, kind, key), generate_series(0, $1::int - 1) timer WHERE kind = 'sender'
"""


def insert_timers(bench: Bench, pairs: int, each: int) -> None:
    """Makes the pairs by one message each, and adds the timers while no executor runs."""
    [creator], worker = bench.start_executors("executor"), bench.start_worker()
    worker.ask(f"POST /send?first=0&end={pairs}&pairs={pairs}&rate={10 * MESSAGES_PER_S}")
    wait_for("the first messages", lambda: bench.value("SELECT count(*) FROM messages") == 0)
    # After a crash, the next owner would mark each message before it runs.
    holder = bench.world.adopt(*creator.children())
    bench.world.kill_with_children(worker)
    bench.world.signal(creator.name, signal.SIGTERM)
    wait_for("the holder to leave", holder.has_ended)
    bench.database.sql(INSERT_TIMERS, each)
    bench.database.sql("VACUUM ANALYZE messages")
    bench.database.sql("CHECKPOINT")


def of_messages(bench: Bench) -> Figure:
    """Milliseconds from the sender's commit to the receiver's, with two executors: p99 and median."""
    pairs, count = bench.scaled(KEYS), bench.scaled(MESSAGES_PER_S * MESSAGES_FOR_S)
    insert_timers(bench, pairs, TIMERS // KEYS)
    bench.start_executors("executor", 2)
    # This shows that the executors take the rows for timers.
    fired = "SELECT count(*) FROM objects WHERE kind = 'counter' AND state->>'n' = '1'"
    wait_for("the due timers", lambda: bench.value(fired) == pairs, 0.1)
    seconds = bench.start_worker().ask(
        f"POST /send?first={pairs}&end={pairs + count}&pairs={pairs}&rate={MESSAGES_PER_S}"
    )
    assert seconds < count / MESSAGES_PER_S + 1, f"{count} messages were sent in {seconds:.1f} s"
    wait_for("the messages", lambda: not bench.value("SELECT count(*) FROM messages WHERE number IS NOT NULL"), 0.1)
    assert bench.value("SELECT count(*) FROM messages") == pairs * (TIMERS // KEYS - 1)
    sent, received = (bench.database.sql(COMMITS, log) for log in ("sent", "received"))
    assert sorted(int(number) for _, number, _ in sent) == list(range(pairs + count))
    assert [(f"to-{key}", number) for key, number, _ in sent] == [it[:2] for it in received], "not once and in order"
    both = zip(sent, received, strict=True)
    return bench.percentiles("messages", (end - start for (_, n, start), (_, _, end) in both if int(n) >= pairs))


def of_followers(bench: Bench) -> Figure:
    """Milliseconds from an entry's commit until the last follower in a worker has it: p99 and median."""
    [executor], worker = bench.start_executors("executor"), bench.start_worker()
    count = bench.scaled(ENTRIES_PER_S * ENTRIES_FOR_S)

    def arrivals(entries: int) -> list[float]:
        return wait_for("the followers", lambda: len(it := worker.ask("GET /arrivals")) == entries and it, 0.1)

    # The first entry shows that all have begun to follow.
    worker.ask(f"POST /follow/feed/{FOLLOWERS}")
    executor.ask("POST /append/feed/1/1")
    arrivals(1)
    began = time.monotonic()
    for number in range(1, count + 1):
        time.sleep(max(0, began + number / ENTRIES_PER_S - time.monotonic()))
        executor.ask("POST /append/feed/1/1")
    assert time.monotonic() - began < count / ENTRIES_PER_S + 1, "the appends fell behind"
    time.sleep(1 / ENTRIES_PER_S)  # A question to the worker would hold up the last entry.
    both = zip(bench.database.sql(COMMITS, "chat"), arrivals(1 + count), strict=True)
    return bench.percentiles("entries", [arrived - committed for (_, _, committed), arrived in both][1:])
