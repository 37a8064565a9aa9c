"""The examples for Express, Hono and Next.js."""

import json
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection

from system.frameworks.programs import EXAMPLES, KEY, NODE_PROJECT, open_socket
from testbed import calls, commands
from testbed.clusters.units import LocalUnits, Unit
from testbed.paths import NODE, ROOT
from testbed.waiting import PATIENCE

TSC = ROOT / "clients/typescript/node_modules/.bin/tsc"
TSC_OPTIONS = ("--ignoreConfig", "--strict", "--skipLibCheck", "--module", "nodenext", "--types", "node")
# Next.js would otherwise send reports, and look up packages.
OFFLINE = ("NEXT_TELEMETRY_DISABLED=1", "NEXT_IGNORE_INCORRECT_LOCKFILE=1")
# The head of a masked binary frame of 2 MiB.
LARGE_FRAME_HEAD = b"\x82\xff" + (2 * 1024 * 1024).to_bytes(8) + bytes(4)


@pytest.fixture
def project() -> Iterator[Path]:
    """A folder that sees the installed packages."""
    with tempfile.TemporaryDirectory(dir=NODE_PROJECT) as folder:
        yield Path(folder)


def visit(unit: Unit, cookie: str) -> ClientConnection:
    return open_socket(unit.public, "/rooms/lobby/socket", additional_headers={"Cookie": cookie})


def rest_of(client: ClientConnection) -> tuple[list[object], int | None]:
    """All messages apart from those about presence, and the close code."""
    messages = []
    with pytest.raises(ConnectionClosed):
        while True:
            messages.append(next_of(client))
    return messages, client.close_code


def next_of(client: ClientConnection) -> object:
    while (message := json.loads(client.recv(PATIENCE))).keys() & {"online", "joined", "left"}:
        pass
    return message


def check_chat(units: LocalUnits, unit: Unit) -> None:
    # The examples' `userOf` takes a while, so a client's first message arrives during it.
    with visit(unit, "user=ann") as ann, visit(unit, "forged") as stranger:
        stranger.send("let me in")
        ann.send("hello")
        assert next_of(ann) == {"user": "ann", "text": "hello"}
        assert rest_of(stranger) == ([], 4403)

        # The head alone must be enough for the refusal.
        with visit(unit, "user=bob") as bob:
            bob.socket.sendall(LARGE_FRAME_HEAD)
            assert rest_of(bob) == ([], 1009)

        units.stop(unit.name)
        assert rest_of(ann) == ([], 1012)


@pytest.mark.parametrize("name", ["express", "hono"])
def test_n5_a_sample_checks_the_user_and_loses_no_message(units: LocalUnits, project: Path, name: str) -> None:
    shutil.copy(EXAMPLES / "chat.ts", project)
    shutil.copy(EXAMPLES / f"{name}.ts", project / "server.ts")
    commands.run(NODE, TSC, *TSC_OPTIONS, "server.ts", cwd=project)

    check_chat(units, units.up("a", *KEY, "--", NODE, project / "server.js").await_ready())


def test_a_route_of_next_js_calls_the_kind_that_its_server_has_joined(units: LocalUnits, project: Path) -> None:
    shutil.copytree(EXAMPLES / "next", project, dirs_exist_ok=True)
    node = ("env", "-C", project, "NODE_ENV=production", *OFFLINE, NODE)
    commands.run(*node, NODE_PROJECT / "node_modules/.bin/next", "build")
    unit = units.up("a", *KEY, "--", *node, "server.js").await_ready()

    # Next.js adds its own listener for upgrades at the first request. The later sockets show that it leaves ours alone.
    with visit(unit, "user=cy") as cy:
        cy.send("hello")
        assert next_of(cy) == {"user": "cy", "text": "hello"}
        assert calls.call(unit.public, "POST /rooms/lobby/topic", "tea").status == 204
        assert next_of(cy) == {"topic": "tea"}
    check_chat(units, unit)
