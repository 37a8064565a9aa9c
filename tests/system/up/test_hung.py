"""An application that has joined, and then stays silent."""

import contextlib
import re
import signal

import pytest

from system.up.programs import APP, HANGING, KEY, key_in, visit
from testbed.calls import call, send, succeeds
from testbed.clusters.units import PARTS, LocalUnits, Unit
from testbed.paths import LANGUAGES
from testbed.ports import free_port
from testbed.processes import descendants, signal_each
from testbed.stores.postgres import postgres_server, postgres_url
from testbed.waiting import poll, wait_for
from testbed.workloads import bad_key

KILLED = "the application is hung, and is killed"
RESTARTED = "the application is started again"
SOON = ("--hung-after", "4s")
DEFAULT_HUNG_AFTER_S = 30


def await_service(unit: Unit, key: str = "somebody") -> None:
    wait_for("a visit", lambda: succeeds(unit.await_ready().public, f"GET /visits/{key}"), 0.5)


@pytest.mark.slow
@pytest.mark.parametrize("language", HANGING)
def test_u12_a_hung_application_turns_unready_and_is_restarted(units: LocalUnits, language: str) -> None:
    unit = units.up("a", "--hung-after", "14s", *KEY, *HANGING[language]).await_ready()
    application = unit.application()
    assert visit(unit.public, "ann") == 1
    with contextlib.closing(send(unit.public, "GET /hang/now")):
        unit.await_health("^not ready.*silent")
    assert not application.has_ended()
    wait_for("the kill", application.has_ended)
    await_service(unit)
    assert visit(unit.public, "ann") == 2 and unit.output().count(KILLED) == 1


@pytest.mark.slow
@pytest.mark.parametrize("language", LANGUAGES)
def test_u12_c10_a_struck_process_is_killed_at_once_and_restarted_without_a_pause(units: LocalUnits, language: str) -> None:
    rooms = bad_key.Rooms(units, bad_key.application(language, units.bin))
    rooms.start(1)
    rooms.insist("POST /rooms/culprit/method/good")

    with contextlib.closing(send(rooms.any_address(), "POST /rooms/culprit/open/hang")):
        restart = wait_for("a restart", lambda: rooms.lines(RESTARTED), 0.5)[0]

    silence = re.search(r"silent=([\d.]+)s", rooms.lines(KILLED)[0])
    assert silence and float(silence[1]) < DEFAULT_HUNG_AFTER_S
    assert "pause=0ns" in restart
    assert [strike["key"] for strike in rooms.strikes()] == ["culprit"]


@pytest.mark.slow
@pytest.mark.parametrize("work", ["message", "alarm"])
@pytest.mark.parametrize("language", HANGING)
def test_u12_k7_work_that_always_hangs_is_stopped_and_the_service_returns(
    units: LocalUnits, language: str, work: str
) -> None:
    # Python loses its shards before the kill, and the others do not.
    unit = units.up("a", *SOON, *KEY, *HANGING[language], APP_STALL_S=2).await_ready()
    stopped = "alarm stopped" if work == "alarm" else "is stopped until"
    with contextlib.closing(send(unit.public, f"GET /hang/{work}")):
        wait_for("the work to be stopped", lambda: stopped in units.run("status").stdout, 3, patience=240)
    await_service(unit, "poison")
    assert unit.output().count(KILLED) >= 2


@pytest.mark.slow
def test_u12_c2_a_shard_whose_load_hangs_is_parked(units: LocalUnits) -> None:
    a, _ = (units.up(name, *SOON, *KEY, *APP, APP_POISON=3, APP_POISON_HANGS=1) for name in "ab")
    wait_for("the shard to be parked", lambda: "shard 3 is parked" in units.run("status").stdout, 3, patience=240)
    await_service(a, key_in({4}, units.shards))


@pytest.mark.slow
@pytest.mark.parametrize("language", ["python", "rust"])
def test_u12_a_frozen_application_is_killed_though_no_executor_reports_it(units: LocalUnits, language: str) -> None:
    unit = units.up("a", *SOON, *KEY, *HANGING[language]).await_ready()
    (application := unit.application()).freeze()
    signal_each(application.children(), signal.SIGKILL)
    wait_for("the kill", application.has_ended)
    await_service(unit)


@pytest.mark.slow
def test_u12_with_never_a_silent_application_is_only_unready(units: LocalUnits) -> None:
    unit = units.up("a", *KEY, *APP, LEASEHOLD_HUNG_AFTER="never", APP_STALL_S=2).await_ready()
    (application := unit.application()).freeze()
    unit.await_health("^not ready.*silent")
    application.thaw()
    await_service(unit)
    assert not application.has_ended()


@pytest.mark.slow
def test_u12_time_in_which_the_unit_stood_still_does_not_count(units: LocalUnits) -> None:
    unit = units.up("a", "--hung-after", "8s", *KEY, *APP).await_ready()
    application, others = unit.application(), descendants(unit.pid)
    signal_each([*others, unit.pid], signal.SIGSTOP)
    assert not application.has_ended(within=10)
    unit.thaw()
    assert not application.has_ended(within=1)
    signal_each(others, signal.SIGCONT)
    await_service(unit)
    assert not application.has_ended()


@pytest.mark.slow
def test_u12_w13_nothing_happens_while_no_leader_could_move_the_shards(folder: str) -> None:
    with postgres_server("fsync=off") as server, LocalUnits(folder, postgres_url(server.port)) as units:
        port = free_port(len(PARTS))
        peers = ("--peers", f"127.0.0.1:{port}")
        unit = units.up("a", "--hung-after", "8s", *peers, *KEY, *APP, LEASEHOLD_CLUSTER_PORT=port).await_ready()
        server.crash()
        wait_for("the leader to go", lambda: not unit.leads())
        assert call(unit.public, "GET /slow?ms=3000").value == "done"
        (application := unit.application()).freeze()
        assert not poll(lambda: not unit.is_ready(), 0.5, patience=14), unit.log_tail()
        server.start()
        wait_for("the kill", application.has_ended)
        await_service(unit)
