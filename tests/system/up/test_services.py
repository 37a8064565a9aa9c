"""Several services on one database. `make demo NAME=up` shows two that have the option `service`."""

import shutil

import pytest

from system.up.programs import KEY, SOURCE, visit
from testbed.calls import call
from testbed.clusters.units import LocalUnits, Unit
from testbed.paths import PYTHON
from testbed.waiting import wait_for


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


def release(units: LocalUnits, name: str, kinds: str, *flags: str) -> Unit:
    """Its visits are objects of the first kind."""
    return start(units, name, *flags, APP_SERVICE="shop", APP_KINDS=kinds)


def test_x10_a_renamed_kind_is_refused_with_both_cures(units: LocalUnits) -> None:
    old = release(units, "old", "person,room").await_ready()
    assert visit(old.public, "ann") == 1
    message = release(units, "renamed", "user,room").refusal(78)
    assert all(it in message for it in ("(person)", "(user)", "keep the stored name", "--allow-service-change")), message
    assert visit(old.public, "ann") == 2


@pytest.mark.slow
def test_x10_an_allowed_renaming_is_named_and_can_be_rolled_back(units: LocalUnits) -> None:
    assert visit(release(units, "old", "person,room").await_ready().public, "ann") == 1
    units.stop("old")
    new = release(units, "new", "user,room", "--allow-service-change").await_ready()
    assert visit(new.public, "ann") == 1

    new.await_output("kind not declared: person")
    wait_for("a green status", lambda: (it := units.run("status")).returncode == 0 and "declared: person" in it.stdout)
    units.stop("new")
    assert visit(release(units, "back", "person,room").await_ready().public, "ann") == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "later",
    [
        pytest.param(["person,room,order"], id="adds a kind"),
        pytest.param(["person,order"], id="renames a kind without objects"),
        pytest.param(["room", "room,order"], id="drops a kind, and later adds one"),
    ],
)
def test_x10_a_healthy_release_is_admitted(units: LocalUnits, later: list[str]) -> None:
    """The first release keeps running, as in a slow rollout."""
    assert visit(release(units, "first", "person,room").await_ready().public, "ann") == 1
    for number, kinds in enumerate(later):
        release(units, f"later-{number}", kinds).await_ready()


@pytest.mark.slow
def test_x10_a_kind_that_is_declared_late_does_not_count_as_dropped(units: LocalUnits) -> None:
    first = release(units, "first", "person").await_ready()
    assert call(first.public, "GET /declare?kind=late").value == "done"
    wait_for("its record", lambda: "late" in units.sql("SELECT value FROM leasehold.cluster_values WHERE name = 'service'"))
    release(units, "second", "person,order").await_ready()
