"""The examples `document` in TypeScript and in Python, as two units of one cluster."""

import signal

import pytest
from xxhash import xxh3_64_intdigest

from testbed.clusters.units import POLL_S
from testbed.paths import example
from testbed.waiting import wait_for
from testbed.workloads.editors import Clients, create_document

# It needs several entries, also as a snapshot.
PASTE = 600_000


def start(units, language):
    unit = units.up(language, "--key", "path:/documents/{key}", "--", *example(language, "document"))
    units.await_start(unit)
    return unit


def document_of(units, owner):
    while True:
        key = create_document(owner.public)
        shard = xxh3_64_intdigest(key.encode()) % units.shards
        if units.assignments()[shard]["address"] == owner.address("application"):
            return key


def snapshot_entries(units, key):
    query = f"SELECT number FROM leasehold_objects.entries WHERE key = '{key}' AND value->>'snapshot' = 'true'"
    return set(units.sql(query).split())


def edit(units, key, writer, reader):
    """Leaves a new snapshot in parts, an update in parts, and a small update."""
    earlier = snapshot_entries(units, key)
    writer.do("appendRandom", 5 * PASTE)
    reader.await_text_of(writer)
    writer.do("erase", 5 * PASTE)
    writer.do("appendRandom", 3 * PASTE)
    wait_for("a new snapshot", lambda: len(snapshot_entries(units, key) - earlier) > 1, POLL_S)

    writer.do("appendRandom", PASTE)
    reader.await_text_of(writer)
    writer.do("append", "é🙂")
    reader.await_text_of(writer)


@pytest.mark.slow
@pytest.mark.parametrize(("first", "second"), [("node", "python"), ("python", "node")])
def test_one_language_goes_on_with_the_rows_of_the_other(units, first, second):
    units.name = "document"
    owner = start(units, first)
    successor = start(units, second)
    key = document_of(units, owner)

    # These clients pass the other unit's gateway. They leave in time, because they would send again what is lost.
    clients = Clients(units, successor.public)
    ann = clients.editor("ann", key)
    bob = clients.editor("bob", key)
    edit(units, key, ann, bob)
    ann.do("leave")
    bob.do("leave")
    owner.signal(signal.SIGTERM)
    assert owner.exit_code() == 0

    eve = clients.editor("eve", key)
    assert eve.status("digest") == ann.status("digest")
    zoe = clients.editor("zoe", key)
    edit(units, key, eve, zoe)
    eve.do("leave")
    zoe.do("leave")

    owner = start(units, first)
    successor.signal(signal.SIGTERM)
    assert successor.exit_code() == 0
    fresh = Clients(units, owner.public, "later-clients").editor("fresh", key)
    assert fresh.status("digest") == eve.status("digest")
