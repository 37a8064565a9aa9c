"""Every test runs once for each language, and ends with a check of the journal."""

from collections.abc import Iterator

import pytest

from system.clients.world import COMMANDS, World

LOG_TAIL = 12


@pytest.fixture(params=COMMANDS)
def world(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    # The name is short because sockets are made in this folder.
    world = World(tmp_path_factory.mktemp("w"), request.param)
    yield world
    try:
        world.print_logs(LOG_TAIL)
        print(*world.journal.callbacks()[-LOG_TAIL:], sep="\n")
    finally:
        world.end()
    assert world.journal.violations(world.killed) == []
