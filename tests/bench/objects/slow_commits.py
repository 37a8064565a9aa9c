"""Adds 2 ms to each commit, as the network does that lies between most services and their databases.

A trigger sleeps once for each statement that may update a table. That is once for each commit, since both an upsert and
a commit of objects are one such statement. Commits wait side by side, and the wait takes no processor time.

A relay would take processor time for each packet, most of it from the side with more statements. PostgreSQL's
`commit_delay` lets commits share one wait, so some would wait less and others longer.
"""

import contextlib
from collections.abc import Iterator

from bench import Bench

SLEEP = """
CREATE FUNCTION sleep() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_sleep(0.002), nextval('public.sleeps');
    RETURN NULL;
END $$
"""
TRANSACTIONS = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint"
# Autovacuum commits too, and a few calls are under way when the two counts are read.
SLACK = 100


@contextlib.contextmanager
def slow_commits(bench: Bench, *tables: str) -> Iterator[None]:
    """Fails at its end unless there was one sleep for each transaction that wrote."""
    bench.database.sql("CREATE UNLOGGED SEQUENCE sleeps")
    bench.database.sql(SLEEP)
    for table in tables:
        bench.database.sql(f"CREATE TRIGGER sleep AFTER UPDATE ON {table} FOR EACH STATEMENT EXECUTE FUNCTION sleep()")
    before = bench.value(TRANSACTIONS)
    yield
    [(after, sleeps)] = bench.database.sql(f"{TRANSACTIONS}, last_value FROM sleeps")
    assert abs(after - before - sleeps) <= SLACK, f"{sleeps} sleeps in {after - before} transactions"
