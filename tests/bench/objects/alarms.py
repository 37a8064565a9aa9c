"""How late alarms run."""

import time
from collections.abc import Iterable
from datetime import UTC, datetime

import xxhash
from bench import SHARDS, Bench, Figure

from testbed.stores.sql import Postgres
from testbed.waiting import wait_for

MANY_ALARMS = 1_000_000
ALARMS_PER_S, ALARMS_FOR_S = 200, 20
# The first alarm is due this long after the service is started.
START_S = 8


def insert_alarms(database: Postgres, alarms: Iterable[tuple[str, int]]) -> None:
    """Takes keys with their Unix milliseconds."""

    def row(key: str, ms: int) -> tuple[object, ...]:
        shard = xxhash.xxh3_64_intdigest(key.encode()) % SHARDS
        return "leasehold", "counter", key, shard, 1, '{"n":0}', datetime.fromtimestamp(ms / 1000, UTC)

    columns = ("namespace", "kind", "key", "shard", "version", "state", "alarm_at")
    database.run(
        database.connection.copy_records_to_table("objects", records=(row(*it) for it in alarms), columns=columns)
    )


def lateness(bench: Bench) -> Figure:
    """Milliseconds from an alarm's time until `on_alarm` begins, for objects that are not loaded: p99 and median."""
    database, gap_ms = bench.database, 1000 // ALARMS_PER_S
    # It makes the tables. Alarms from SQL are seen when a shard is assigned.
    [creator] = bench.start_executors("service")
    holder = bench.world.adopt(*creator.children())
    creator.kill()
    wait_for("the holder to leave", holder.has_ended)
    later = int(time.time() + 600) * 1000
    insert_alarms(database, ((f"later-{at}", later + at * gap_ms) for at in range(bench.scaled(MANY_ALARMS))))
    database.sql("VACUUM ANALYZE objects")
    database.sql("CHECKPOINT")
    first = int(time.time() + START_S) * 1000
    due = {f"due-{at}": first + at * gap_ms for at in range(bench.scaled(ALARMS_PER_S * ALARMS_FOR_S))}
    insert_alarms(database, due.items())
    [service] = bench.start_executors("service")
    assert time.time() * 1000 < first, "the service started after the first alarm was due"
    time.sleep(max(due.values()) / 1000 + 1 - time.time())
    done = "SELECT count(*) FROM objects WHERE alarm_at IS NULL AND state->>'n' = '1'"
    wait_for("each alarm to have run once", lambda: database.sql(done) == [(len(due),)], 1)
    began = service.ask("GET /alarms")
    assert began.keys() == due.keys()
    return bench.percentiles("alarms", (began[key] - due[key] for key in due))
