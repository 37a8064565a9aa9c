"""A unit as the parent of its application."""

import itertools
import shlex
import signal
from pathlib import Path

import pytest

from system.up.programs import APP, KEY, about, key_in, key_of, visit
from testbed.calls import call
from testbed.clusters.units import LocalUnits
from testbed.ports import free_port
from testbed.processes import descendants
from testbed.stores.postgres import postgres_server, postgres_url
from testbed.waiting import poll, wait_for

COMMAND = shlex.join(map(str, APP[1:]))


@pytest.mark.slow
def test_u4_an_application_that_ends_is_restarted_with_a_back_off_and_its_output_is_passed_on(units):
    unit = units.up("a", "--", "sh", "-c", "date +%s.%N >>starts; echo to-stdout; echo to-stderr >&2")
    wait_for("six starts", lambda: unit.must_run() or unit.output().count("to-stderr\n") >= 6)
    starts = map(float, (units.folder / "starts").read_text().split())
    pauses = [later - earlier for earlier, later in itertools.pairwise(starts)]
    assert all(pause >= 0.1 * 2**number for number, pause in enumerate(pauses)), pauses
    assert unit.output().count("\nto-stdout\n") >= 6
    assert unit.health().startswith("not ready") and units.leader() is unit


def test_u4_a_command_that_does_not_exist_ends_the_unit(units):
    assert "no-such-program" in units.up("a", "--", "no-such-program").refusal(64)


def test_u4_sigusr1_and_sigusr2_are_passed_on(pair):
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        pair.units["a"].signal(number)
        pair.units["a"].await_output(f"got {number.name}")


def test_u4_the_manager_outlives_its_application_so_a_poison_shard_is_parked(units):
    a, b = (units.up(name, *KEY, *APP, APP_POISON=3) for name in "ab")
    wait_for("the shard to be parked", lambda: "shard 3 is parked" in units.run("status").stdout, 1, patience=180)
    assert visit(a.await_ready().public, key_in({4}, units.shards)) == 1
    assert "parked" in call(b.await_ready().public, f"GET /visits/{key_in({3}, units.shards)}").text


@pytest.mark.slow
def test_u1_an_open_that_fails_for_lack_of_a_key_names_the_flag(units):
    a, b = (units.up(name, *APP) for name in "ab")
    a.await_ready()
    units.await_balance(2)
    answer = call(a.public, f"GET /visits/{key_of(units, b)}", Leasehold_Timeout="5s")
    assert answer.status >= 400 and "--key" in answer.text


@pytest.mark.slow
def test_u1_a_request_without_a_key_goes_elsewhere_while_the_units_application_is_down(units):
    crash = units.folder / "crash"
    a, b = units.up("a", *APP, APP_CRASHES_IF=crash), units.up("b", *APP)
    units.await_start(a, b)
    crash.touch()
    a.application().kill()
    a.await_health("^not ready")
    assert about(a)["pid"] == b.application().pid
    crash.unlink()
    assert about(a.await_ready())["pid"] == a.application().pid


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "advice"),
    [
        pytest.param({"APP_PORT": free_port()}, "PORT", id="ignores PORT"),
        pytest.param({"APP_HOST": "127.0.0.1", "LEASEHOLD_ADDRESS": "127.0.0.2"}, "HOST", id="ignores HOST"),
    ],
)
def test_u3_u4_an_application_that_no_probe_reaches_takes_no_shard_of_a_cold_cluster(units, variables, advice):
    unit = units.up("a", *APP, **variables)
    unit.await_health(f"^not ready.*{advice}")
    unit.await_output(advice)
    wait_for("the application to join", lambda: (units.report("status") or {}).get("executors"), 0.2)
    assert not poll(unit.is_ready, patience=1)
    assert {it["epoch"] for it in units.assignments()} == {None}


@pytest.mark.slow
def test_u3_an_application_that_does_not_join_is_told_so(units):
    server = f'exec {APP[1]} -m http.server --bind "$HOST" "$PORT"'
    units.up("a", "--", "sh", "-c", server).await_health(r"^not ready.*join\(\)")


@pytest.mark.slow
def test_u4_a_unit_stays_ready_without_the_database_and_the_leader(folder):
    with postgres_server("fsync=off") as server, LocalUnits(folder, postgres_url(server.port)) as units:
        unit = units.up("a", *KEY, *APP).await_ready()
        server.crash()
        wait_for("the leader to go", lambda: not unit.leads())
        # The lease of 9 s ends meanwhile.
        assert not poll(lambda: not unit.is_ready(), 0.2, patience=15), unit.health()
        server.start()
        wait_for("a visit", lambda: unit.must_run() or call(unit.public, "GET /visits/ann").status == 200, 0.5)


@pytest.mark.slow
def test_u4_the_application_leaves_if_its_unit_is_killed(units):
    unit = units.up("a", *APP).await_ready()
    left = [units.adopt(pid) for pid in descendants(unit.pid)]
    unit.kill()
    wait_for("the application and its holder to end", lambda: all(it.has_ended() for it in left))


@pytest.mark.slow
@pytest.mark.root
def test_u4_as_process_1_a_unit_reaps_orphans_and_stops_on_sigterm(units):
    units.launcher = lambda _: ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
    outside = units.up("a", "--stop-within", "5s", "--", "sh", "-c", f"(sleep 600 &); exec {COMMAND}").await_ready()
    [unit] = units.adopt_children(outside)
    assert Path(f"/proc/{unit.pid}/status").read_text().partition("NSpid:")[2].split()[1] == "1"
    [orphan] = (it for it in units.adopt_children(unit) if Path(f"/proc/{it.pid}/comm").read_text() == "sleep\n")
    orphan.kill()
    wait_for("the orphan to be reaped", lambda: orphan.pid not in unit.children())
    assert outside.is_ready()
    unit.signal(signal.SIGTERM)
    assert outside.exit_code() == 0
    assert outside.output().count("flushed shard") == units.shards


@pytest.mark.slow
def test_u5_a_wrapper_such_as_sh_costs_no_flush(units):
    """The shell ends at once on SIGTERM, and leaves its child behind."""
    unit = units.up("a", "--stop-within", "10s", "--", "sh", "-c", f"{COMMAND}; echo after", APP_FLUSH_S=2.5)
    application = units.adopt(about(unit.await_ready())["pid"])
    assert application.pid not in unit.children()
    units.stop("a")
    assert application.has_ended() and unit.output().count("flushed shard") == units.shards


@pytest.mark.slow
def test_u4_the_child_of_a_killed_wrapper_does_not_block_the_restart(units):
    unit = units.up("a", *KEY, "--", "sh", "-c", f"{COMMAND}; echo after").await_ready()
    first = units.adopt(about(unit)["pid"])
    unit.application().kill()
    wait_for("the first application to end", first.has_ended)
    unit.await_ready()
    assert about(unit)["pid"] != first.pid and visit(unit.public, "ann") == 1


@pytest.mark.slow
def test_u1_a_worker_calls_objects_and_has_no_public_port(pair):
    with LocalUnits(pair.folder, pair.store) as workers:
        worker = workers.up("worker", "--worker", "--stop-within", "5s", *APP, "worker", APP_STAYS_S=600)
        worker.await_output("the worker has counted 1")
        assert (worker.health(), len(pair.report("status")["executors"])) == ("", 2)
        workers.stop("worker")
    assert visit(pair.units["a"].public, "from-worker") == 2
