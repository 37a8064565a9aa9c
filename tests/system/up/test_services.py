"""Several services on one database. `make demo NAME=up` shows two that have the option `service`."""

import shutil

import pytest

from system.up.programs import KEY, SOURCE, visit
from testbed.paths import PYTHON


def start(units, name, *flags, file="main.py", **variables):
    """Runs app.py under the name `file`, in a folder of its own."""
    (folder := units.folder / name).mkdir(exist_ok=True)
    program = shutil.copy(SOURCE, folder / file)
    return units.up(name, "--stop-within", "5s", *KEY, *flags, "--", PYTHON, program, **variables)


def test_u7_two_programs_called_main_py_are_told_apart_by_their_kinds(units):
    shop = start(units, "shop", APP_KINDS="cart,stock").await_ready()
    before = units.assignments()
    stranger = start(units, "stranger", APP_KINDS="room")
    chat = start(units, "chat", APP_KINDS="cart", LEASEHOLD_NAME="chat")
    message = stranger.refusal(78)
    assert all(it in message for it in ("cart", "stock", "room", "--name", "--allow-service-change")), message
    assert units.assignments() == before
    # Under its own name, even the same kind is another object.
    assert [visit(it.await_ready().public, "ann") for it in (shop, chat, shop)] == [1, 1, 2]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ({"APP_KINDS": "cart,stock"}, {"APP_KINDS": "cart,order", "file": "server.py"}, True),
        ({"APP_SERVICE": "shop", "APP_KINDS": "cart"}, {"APP_SERVICE": "shop", "APP_KINDS": "room"}, True),
        ({"APP_SERVICE": "shop"}, {"APP_SERVICE": "chat"}, False),
        ({}, {"APP_SERVICE": "shop"}, True),
        ({"APP_KINDS": ""}, {"APP_KINDS": ""}, True),
        ({"APP_KINDS": ""}, {"APP_KINDS": "", "file": "chat.py"}, False),
        pytest.param({"APP_KINDS": ""}, {"APP_KINDS": "cart"}, True, id="first kind"),
        pytest.param({"APP_KINDS": ""}, {"APP_KINDS": "room", "file": "chat.py"}, False, id="first kind of another"),
    ],
)
def test_u7_a_service_is_known_by_its_option_or_else_a_kind_or_else_its_program(units, first, second, is_same):
    """Also when no unit of it runs."""
    start(units, "first", **first).await_ready()
    units.stop("first")
    unit = start(units, "second", **second)
    if is_same:
        unit.await_ready()
    else:
        assert "--allow-service-change" in unit.refusal(78)


@pytest.mark.slow
def test_u7_an_operator_can_allow_a_change(units):
    old = start(units, "old", APP_SERVICE="shop").await_ready()
    assert visit(old.public, "ann") == 1
    units.await_start(start(units, "new", "--allow-service-change", APP_SERVICE="store"))
    later = [start(units, f"later-{it}", APP_SERVICE=it) for it in ("shop", "store")]
    assert [visit(it.await_ready().public, "ann") for it in later] == [2, 3]
    start(units, "third", APP_SERVICE="chat").refusal(78)
