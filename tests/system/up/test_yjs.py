"""The modules for Yjs under `up`, judged by stock clients. The folder `yjs` has the programs. YJS_SEEDS="7 8" tries others."""

import os
import subprocess
import tempfile
from pathlib import Path

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from system.up.conftest import on_new_database
from testbed.calls import call
from testbed.marks import slow
from testbed.paths import NODE, PYTHON
from testbed.processes import Child
from testbed.waiting import PATIENCE

FOLDER = Path(__file__).resolve().with_name("yjs")
PROGRAMS = {"python": (PYTHON, FOLDER / "notes.py"), "node": (NODE, FOLDER / "notes.mjs")}
SEEDS = [int(it) for it in os.environ.get("YJS_SEEDS", "1 2 3").split()]
# The clients give up each of their waits by themselves.
RUN_WITHIN_S = 600


@pytest.fixture(scope="module", params=PROGRAMS)
def units(server, request):
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, on_new_database(server, folder) as units:
        units.await_start(units.up("a", "--key", "path:/notes/{key}", "--", *PROGRAMS[request.param]))
        yield units


def variables(units):
    return os.environ | {"SERVICE": units.units["a"].public}


def test_stock_clients_see_what_each_case_promises(units):
    command = [NODE, "--test", "--test-reporter=spec", FOLDER / "cases.mjs"]
    subprocess.run(command, env=variables(units), check=True, timeout=RUN_WITHIN_S)


def test_a5_a_deleted_document_refuses_connections_until_it_is_written_again(units):
    address = units.units["a"].public
    count_records = "SELECT count(*) FROM leasehold_objects.outcomes WHERE kind = '#document'"

    def close_code():
        with connect(f"ws://{address}/notes/gone?user=ann", proxy=None) as socket:
            try:
                socket.recv(PATIENCE)
            except ConnectionClosed:
                return socket.close_code
        return None

    assert call(address, "POST /notes/gone/append", "old").status == 200
    units.admin("objects", "delete", "note", "gone")
    assert [close_code(), close_code(), int(units.sql(count_records))] == [4410, 4410, 1]

    assert call(address, "POST /notes/gone/append", "new").status == 200
    assert [close_code(), int(units.sql(count_records))] == [None, 0]


def test_x8_the_clients_of_a_replaced_document_are_told_not_to_bring_their_copies_back(units):
    address = units.units["a"].public
    file = units.folder / "kept.jsonl"
    assert call(address, "POST /notes/kept/append", "good").status == 200
    units.admin("objects", "export", file, "--kind", "note", "--key", "kept")
    good = call(address, "GET /notes/kept/saved").value
    assert call(address, "POST /notes/kept/append", "bad").status == 200

    with connect(f"ws://{address}/notes/kept?user=ann", proxy=None) as socket:
        socket.recv(PATIENCE)
        units.admin("objects", "import", file, "--replace", "--yes")
        with pytest.raises(ConnectionClosed):
            while True:
                socket.recv(PATIENCE)
        assert socket.close_code == 4410

    assert call(address, "POST /notes/kept/append", "good").status == 200
    assert call(address, "GET /notes/kept/saved").value == 2 * good


@pytest.mark.parametrize(("seed", "kills"), [(0, 0), *(slow(seed, 2) for seed in SEEDS)])
def test_a_newcomer_gets_all_that_was_heard_or_imported_and_all_end_equal(units, seed, kills):
    unit = units.units["a"]
    command = [NODE, FOLDER / "property.mjs", str(seed), str(kills)]
    clients = Child(units, f"clients-{seed}", command, {"SERVICE": unit.public}, stdout=subprocess.PIPE)
    for _ in clients.popen.stdout:
        unit.application().kill()
        os.write(clients.popen.stdin.fileno(), b"\n")
    assert clients.exit_code() == 0, clients.log_tail()

    query = f"SELECT count(*) FROM leasehold_objects.entries WHERE key = 'seed-{seed}' AND value->>'snapshot' = 'true'"
    assert int(units.sql(query)) > 0, "no snapshot was stored"
