"""Healthy slow steps that Leasehold begins one after another do not add up to a stall."""

import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import product

import pytest
from websockets.sync.client import connect

from system.up.programs import BURSTS
from testbed.calls import call
from testbed.clusters.units import LocalUnits, Unit
from testbed.waiting import PATIENCE, wait_for

pytestmark = pytest.mark.slow

STEPS = 6
SORTS = ("method", "block", "message", "timer", "alarm", "task", "load", "save", "use", "replay")
RUST_SORTS = ("method", "block", "message", "task")
PACKAGES = ("python", "node")
# What the process itself logs when it wakes past its deadline.
BLOCKED = "the event loop was blocked"


@contextlib.contextmanager
def keeping_its_shards(units: LocalUnits, language: str) -> Iterator[Unit]:
    """Starts a unit. After the block, waits for the steps, and checks that no shard was lost."""
    unit = units.up("a", "--bind=127.0.0.1", "--key", "path:/rooms/{key}", *BURSTS[language])
    units.await_start(unit)
    epochs = [it["epoch"] for it in units.assignments()]

    yield unit

    wait_for("all steps to run", lambda: call(unit.public, "GET /steps").value >= STEPS, 0.2)
    assert "the application is silent" not in unit.output()
    assert [it["epoch"] for it in units.assignments()] == epochs


@pytest.mark.parametrize(("language", "sort"), [*product(PACKAGES, SORTS), *product(["rust"], RUST_SORTS)])
def test_u12_the_heartbeat_runs_between_slow_steps(units: LocalUnits, language: str, sort: str) -> None:
    with keeping_its_shards(units, language) as unit:
        assert call(unit.public, f"POST /rooms/a/{sort}").status == 200

    assert BLOCKED not in unit.output()


@pytest.mark.parametrize("language", PACKAGES)
@pytest.mark.parametrize("handler", ["connect", "message", "disconnect"])
def test_u12_the_heartbeat_runs_between_the_slow_handlers_of_many_connections(
    units: LocalUnits, language: str, handler: str
) -> None:
    with keeping_its_shards(units, language) as unit, ThreadPoolExecutor(STEPS) as pool:
        url = f"ws://{unit.public}/rooms/{handler}"
        together = threading.Barrier(STEPS, timeout=PATIENCE)

        def visit(_: int) -> None:
            with connect(url, proxy=None, open_timeout=PATIENCE) as socket:
                together.wait()
                socket.send("hello")

        list(pool.map(visit, range(STEPS)))

    assert BLOCKED not in unit.output()


@pytest.mark.parametrize("language", PACKAGES)
def test_u12_the_slow_events_of_one_commit_cannot_wait_and_still_cost_no_shard(units: LocalUnits, language: str) -> None:
    with keeping_its_shards(units, language) as unit:
        assert call(unit.public, "POST /rooms/a/event").status == 200
