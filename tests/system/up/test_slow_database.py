"""A database that is far away is not taken for one that is down."""

import re
import shutil
import signal
from collections.abc import Iterator

import pytest

from system.up.certificates import AUTHORITY, Certificates
from system.up.programs import APP, KEY
from testbed.calls import call
from testbed.clusters.units import LocalUnits, Unit
from testbed.ports import free_port
from testbed.relay import Relay
from testbed.stores.postgres import ROLE, PostgresServer, postgres_url
from testbed.waiting import PATIENCE, wait_for

ROUND_TRIP_S = 0.3
POLL_S = 0.5
SLOW = "the database is slow, so"


@pytest.fixture
def link(units: LocalUnits) -> Iterator[Relay]:
    """Leads the units to a server that demands TLS and SCRAM, which make the longest login."""
    server = PostgresServer(units, "fsync=off", "ssl=on")
    server.create()
    server.admit("hostssl all far all scram-sha-256", "host all all all trust")
    files = Certificates(units.folder / "certificates")
    files.make_root("server", AUTHORITY)
    for name in ("server.crt", "server.key"):
        shutil.chown(shutil.copy(files.folder / name, server.data), server.data.owner())
    server.start()
    server.sql("CREATE ROLE far LOGIN SUPERUSER PASSWORD 'a'")

    port = free_port()
    relay = Relay(("127.0.0.1", port), ("127.0.0.1", server.port))
    units.store = postgres_url(port).replace(f"//{ROLE}@", "//far:a@").partition("?")[0] + "?sslmode=require"
    yield relay
    relay.stop()


def await_ready(unit: Unit) -> Unit:
    wait_for(f"{unit.name} to be ready", lambda: unit.must_run() or unit.is_ready(), POLL_S, 3 * PATIENCE)
    return unit


def visit_once_stored(unit: Unit, name: str) -> int:
    """Repeats a visit while it gets 503, which says that nothing was stored. Returns the count of visits."""

    def visit() -> int | None:
        answer = call(unit.public, f"GET /visits/{name}")
        return None if answer.status == 503 else answer.value["visits"]

    return wait_for("a visit to be stored", visit, POLL_S)


@pytest.mark.slow
def test_b2_units_start_elect_roll_out_and_serve_far_from_their_database(units: LocalUnits, link: Relay) -> None:
    link.delay_s = ROUND_TRIP_S / 2
    old = await_ready(units.up("old", *KEY, *APP))
    assert visit_once_stored(old, "ann") == 1

    new = await_ready(units.up("new", *KEY, *APP))
    status = units.run("status")
    assert status.returncode == 0, status.stdout + status.stderr
    assert "too slow to be examined" in status.stdout

    old.signal(signal.SIGTERM)
    assert old.exit_code() == 0
    assert units.leader() is new
    assert visit_once_stored(new, "ann") == 2
    assert SLOW not in old.output() + new.output()


@pytest.mark.slow
@pytest.mark.parametrize("round_trip_ms", [1000, 2400])
def test_b2_the_log_says_how_slow_a_database_is_that_the_lease_cannot_bear(
    units: LocalUnits, link: Relay, round_trip_ms: int
) -> None:
    """The longer round trip is beyond `store.request_timeout`, so no statement of the manager is answered."""
    unit = units.up("a", *KEY, *APP).await_ready()
    link.delay_s = round_trip_ms / 2000
    unit.await_output(SLOW)
    logged = re.search(rf"{SLOW}.*leader_lease_ttl.*round_trip_ms\D+(\d+)", unit.output())
    assert logged and round_trip_ms <= int(logged[1]) < 2 * round_trip_ms, unit.output()

    link.delay_s = 0
    assert visit_once_stored(unit, "ann") == 1
