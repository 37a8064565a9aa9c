"""A method with one derived and one inserted row, against a stateless service's transaction with the same three writes."""

import contextlib
from collections.abc import Iterator

import deployed
from bench import KEYS, Bench, Figure
from deployed import CONNECTIONS_EACH, Measured, compare_costs, on_units
from rounds import check_stored

# Each side has tables of its own.
TABLES = """
CREATE TABLE totals (key text PRIMARY KEY, n int NOT NULL);
CREATE TABLE history (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, key text NOT NULL, n int NOT NULL);
CREATE TABLE plain_totals (LIKE totals INCLUDING ALL);
CREATE TABLE plain_history (LIKE history INCLUDING ALL);
"""


@contextlib.contextmanager
def set_up(language: str, scale: float) -> Iterator[Bench]:
    with deployed.start_units(language, scale, program="table_unit", tables=TABLES) as bench:
        deployed.fill(bench.world.running()[0].public)
        yield bench


def writes(bench: Bench) -> dict[str, Figure]:
    """Requests a second, over many keys and on one."""
    copies = deployed.start_stateless(bench, "table_stateless")

    method = on_units(bench, "method", "/keyed/k{}/add")
    transaction = Measured(bench, "transaction", copies, "/any/k{}/transact", KEYS, CONNECTIONS_EACH)
    many = compare_costs(bench, method.warm_up(), transaction.warm_up())

    hot = on_units(bench, "one key", "/keyed/k{}/add", 1)
    hot_row = Measured(bench, "one row", copies, "/any/k{}/transact", 1, CONNECTIONS_EACH)
    one = compare_costs(bench, hot, hot_row)

    states = "SELECT sum(state::text::int) FROM objects"
    for query in (states, "SELECT sum(n) FROM totals", "SELECT count(*) FROM history"):
        check_stored(bench.value(query) - KEYS, method, hot)
    for query in ("SELECT sum(n) FROM plain", "SELECT sum(n) FROM plain_totals", "SELECT count(*) FROM plain_history"):
        check_stored(bench.value(query) - KEYS, transaction, hot_row)
    return {"table_write_vs_transaction": many, "table_hot_key_vs_transaction": one}
