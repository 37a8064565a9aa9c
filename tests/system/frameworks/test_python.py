"""The example for Django, and the page's tables of Python's frameworks and servers."""

import json
import shutil
from pathlib import Path

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus

from system.frameworks.programs import EXAMPLES, HERE, PYTHON_BIN, in_shell, open_socket, server_command
from testbed import calls, commands
from testbed.clusters.units import LocalUnits
from testbed.pages import block
from testbed.paths import BIN
from testbed.waiting import PATIENCE

# It prints the cookie of a new user's session.
LOG_IN = """
from django.contrib.auth.models import User
from django.test import Client
client = Client()
client.force_login(User.objects.create_user("ann"))
print(f"sessionid={client.cookies['sessionid'].value}")
"""


@pytest.fixture
def django_project(tmp_path: Path) -> Path:
    commands.run(PYTHON_BIN / "django-admin", "startproject", "mysite", tmp_path)
    (tmp_path / "mysite/chat.py").write_text(block("docs/live/rooms.md", "class Chat(leasehold.Live"))
    shutil.copy(EXAMPLES / "django/asgi.py", tmp_path / "mysite")
    return tmp_path


def test_n5_the_sample_for_django_admits_only_a_user_who_comes_from_its_own_site(
    units: LocalUnits, django_project: Path
) -> None:
    manage = (PYTHON_BIN / "python", django_project / "manage.py")
    commands.run(*manage, "migrate")
    cookie = commands.run(*manage, "shell", "--no-imports", "-c", LOG_IN).strip()
    command = server_command("uvicorn").replace("app:app", "mysite.asgi:application")
    unit = units.up("a", *in_shell(command, django_project)).await_ready()
    own_site = {"Cookie": cookie, "Origin": f"http://{unit.public}"}

    with open_socket(unit.public, "/rooms/lobby/socket", additional_headers=own_site) as ann:
        ann.send("hello")
        assert [json.loads(ann.recv(PATIENCE)) for _ in range(2)] == [
            {"online": ["ann"]},
            {"user": "ann", "text": "hello"},
        ]

    for forged in ({"Cookie": "sessionid=unknown"}, {"Origin": "http://elsewhere.example"}):
        with pytest.raises(InvalidStatus, match="403"):
            open_socket(unit.public, "/rooms/lobby/socket", additional_headers=own_site | forged)
    assert calls.call(unit.public, "GET /admin/login/").status == 200
    assert "do not suit" not in unit.output()


def test_under_daphne_the_log_names_the_lifespan_and_uvicorn(units: LocalUnits, django_project: Path) -> None:
    command = 'daphne -b "$HOST" -p "$PORT" mysite.asgi:application'
    unit = units.up("a", *in_shell(command, django_project))
    unit.await_output("Daphne, which sends no lifespan events; run the application with uvicorn")


@pytest.mark.parametrize(
    ("server_name", "application"),
    [
        ("hypercorn", "app:app"),
        ("granian", "app:app"),
        ("uvicorn", "other_apps:quart_app"),
        ("uvicorn", "other_apps:litestar_app"),
    ],
)
def test_n5_a_socket_is_heard_and_is_told_of_a_stop(units: LocalUnits, server_name: str, application: str) -> None:
    command = server_command(server_name).replace("app:app", application)
    unit = units.up("a", *in_shell(command)).await_ready()

    with open_socket(unit.public, "/rooms/lobby/socket?user=ann") as ann:
        for message in ("hello", b"\xff"):
            ann.send(message)
            assert ann.recv(PATIENCE) == message

        units.stop("a")
        with pytest.raises(ConnectionClosed):
            ann.recv(PATIENCE)
        assert ann.close_code == 1012


def test_n5_a_socket_that_would_hear_nothing_is_refused_with_the_cure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))
    channels, litestar, aiohttp = commands.run(PYTHON_BIN / "python", HERE / "refused_sockets.py").splitlines()
    assert "channels" in channels and "starlette.websockets.WebSocket(scope, receive, send)" in channels
    assert "litestar" in litestar and "WebSocket(socket.scope, socket.receive, socket.send)" in litestar
    assert "aiohttp" in aiohttp and "leasehold.Socket" in aiohttp
