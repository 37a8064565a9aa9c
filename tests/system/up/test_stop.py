"""The order and the times of a stop. `make demo NAME=up` judges stops by callers behind a load balancer."""

import signal
import time

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import connect

from system.up.programs import APP, KEY, STEPS, key_of, visit
from testbed.calls import answer, call, send
from testbed.clusters.units import LocalUnits
from testbed.waiting import PATIENCE, wait_for


@pytest.mark.slow
def test_u5_readiness_goes_first_while_the_rest_of_the_unit_works_on(units):
    unit = units.up("a", "--stop-within", "15s", *KEY, *APP, APP_FLUSH_S=1).await_ready()
    other = units.up("b", *KEY, *APP)
    units.await_start(other)
    mine, theirs, application = key_of(units, unit), key_of(units, other), unit.application()
    assert visit(unit.public, mine) == 1
    unit.signal(signal.SIGTERM)
    unit.await_health("^not ready.*stop")
    assert not application.has_ended() and unit.leads()
    assert visit(unit.public, theirs) == 1
    assert unit.exit_code() == 0
    assert unit.output().count("flushed shard") == units.shards
    assert visit(other.public, mine) == 2


@pytest.mark.slow
def test_u5_the_gateway_finishes_its_requests_after_its_application_has_ended(units):
    a, b = (units.up(name, "--stop-within", "15s", "--key", "query:who", *APP) for name in "ab")
    units.await_start(a, b)
    under_way, application = send(a.public, f"GET /slow?ms=8000&who={key_of(units, b)}"), a.application()
    b.await_output("a slow request has begun")
    a.signal(signal.SIGTERM)
    wait_for("the public port to close", lambda: not a.health())
    assert application.has_ended() and not a.has_ended()
    assert (answer(under_way).value, a.exit_code()) == ("done", 0)


def open_tab(unit, key):
    return connect(f"ws://{unit.public}/rooms/{key}", proxy=None, open_timeout=PATIENCE)


def await_going_away(tab):
    with pytest.raises(ConnectionClosed) as closed:
        tab.recv(PATIENCE)
    assert closed.value.rcvd.code == 1012


@pytest.mark.slow
@pytest.mark.parametrize("language", STEPS)
def test_u5_the_stop_of_the_only_unit_does_not_wait_for_a_tab_that_connects_again(units, language):
    unit = units.up("a", "--key", "path:/rooms/{key}", *STEPS[language]).await_ready()
    with open_tab(unit, "a") as tab:
        assert tab.recv(PATIENCE) == "welcome"
        unit.signal(signal.SIGTERM)
        await_going_away(tab)

    def is_refused():
        """Until its executor has left, Rust accepts the upgrade and then closes the socket."""
        try:
            with open_tab(unit, "a") as again:
                await_going_away(again)
        except InvalidStatus as refusal:
            assert refusal.response.status_code == 503
            return True
        return False

    wait_for("the tab to be refused", is_refused)
    assert unit.exit_code() == 0
    assert "outlasted" not in unit.output()


@pytest.mark.slow
def test_u5_a_request_at_a_stopping_unit_rides_out_the_move_while_another_unit_is_left(units):
    words = (*KEY, *APP)
    staying = units.up("staying", *words, APP_STALL_S=60).await_ready()
    stopping = units.up("stopping", *words)
    units.await_start(stopping)
    key = key_of(units, stopping)

    # The other unit cannot load the shard before this gateway has closed its port.
    new_owner = staying.application()
    old_owner = stopping.application()
    new_owner.freeze()
    stopping.signal(signal.SIGTERM)
    wait_for("the old owner to end", old_owner.has_ended)
    waiting = send(stopping.public, f"GET /visits/{key}")
    wait_for("the public port to close", lambda: not stopping.health())
    new_owner.thaw()

    assert answer(waiting).status == 200
    assert stopping.exit_code() == 0


@pytest.mark.slow
def test_j5_an_attempt_runs_for_most_of_the_stop_and_is_then_given_back(units: LocalUnits) -> None:
    # With this lease, no attempt begins because another was silent.
    words = ("--stop-within", "15s", "--set=lease.duration=600s", "--key", "query:who", *APP)
    a, b = (units.up(name, *words) for name in "ab")
    units.await_start(a, b)
    assert call(a.public, f"GET /task?who={key_of(units, a)}").value == "done"
    a.await_output("attempt 1 has counted 1")
    began = time.monotonic()
    a.signal(signal.SIGTERM)
    a.await_output("the attempt is signalled")
    assert time.monotonic() - began >= 10
    b.await_output("attempt 2 has counted 2")
    assert a.exit_code() == 0


@pytest.mark.slow
def test_u5_an_application_that_ignores_sigterm_is_killed_within_the_time(units):
    unit = units.up("a", "--", "sh", "-c", "trap '' TERM; echo deaf; sleep 600", LEASEHOLD_STOP_WITHIN="5s")
    unit.await_output("deaf\n")
    application, began = unit.application(), time.monotonic()
    units.stop("a")
    assert 4 <= time.monotonic() - began <= 5 and application.has_ended()


@pytest.mark.slow
def test_u5_a_manager_stays_while_the_executor_of_another_unit_is_leaving(units):
    leader = units.up("leader").await_ready()
    unit = units.up("a", *APP, APP_FLUSH_S=8).await_ready()
    assert units.leader() is leader
    for it in (unit, leader):
        it.signal(signal.SIGTERM)
    assert leader.exit_code() == 0
    assert unit.output().count("flushed shard") == units.shards
    assert unit.exit_code() == 0
