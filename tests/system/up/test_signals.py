"""Which processes of an application get which signal."""

import shlex
import signal

import pytest

from system.up.programs import APP, HANGING, JOB, SOURCE, about
from testbed.calls import answer, send
from testbed.clusters.units import LocalUnits
from testbed.paths import PYTHON
from testbed.processes import descendants
from testbed.waiting import wait_for

# Each is followed by `--` and a command.
SHELL = ("--", "sh", "-c", '"$@"; echo the shell goes on')
DEAF_SCRIPT = ("--", "sh", "-c", 'trap : TERM; "$@"; echo "it ended with $?"')
# As a task queue does, it lets its pool finish.
QUEUE = """
import multiprocessing, signal, time
pool = multiprocessing.get_context("fork")
stopping = pool.Semaphore(0)
task = pool.Process(target=lambda: (stopping.acquire(), time.sleep(1)))
task.start()
signal.signal(signal.SIGUSR2, lambda *_: print("got SIGUSR2", flush=True))
signal.signal(signal.SIGTERM, lambda *_: stopping.release())
print("a task runs", flush=True)
task.join()
print("the task ended with", task.exitcode, flush=True)
"""
# It renames the worker, as gunicorn does if setproctitle is installed. On SIGUSR2, a master starts its successor.
GUNICORN_CONFIG = """
import os, pathlib
bind, worker_class = "{HOST}:{PORT}".format_map(os.environ), "uvicorn_worker.UvicornWorker"
def post_fork(server, worker):
    pathlib.Path("/proc/self/comm").write_text("gunicorn: worker")
def pre_exec(server):
    print("the master got SIGUSR2", flush=True)
    os._exit(0)
"""


@pytest.mark.parametrize(
    ("words", "code"), [((), 0), (SHELL, 0), (("--signal-group",), -signal.SIGTERM)], ids=["alone", "sh", "group"]
)
def test_u14_a_stop_ends_no_task_of_a_pool_unless_the_group_is_signalled(
    units: LocalUnits, words: tuple[str, ...], code: int
) -> None:
    unit = units.up("a", "--worker", *words, "--", PYTHON, "-c", QUEUE)
    unit.await_output("a task runs")
    units.stop("a")
    assert f"the task ended with {code}\n" in unit.output()


@pytest.mark.slow
def test_u14_the_subprocess_of_a_request_gets_its_time(units: LocalUnits) -> None:
    unit = units.up("a", *SHELL, *APP).await_ready()
    under_way = send(unit.public, "GET /subprocess")
    unit.await_output("a subprocess has begun")
    units.stop("a")
    assert answer(under_way).value == 0


@pytest.mark.slow
def test_u14_a_rust_request_that_holds_no_shard_is_answered_after_the_hand_over(units: LocalUnits) -> None:
    unit, _ = (units.up(name, *JOB["rust"]).await_ready() for name in "ab")
    under_way = send(unit.public, "POST /slow")  # The gateway would repeat a GET that was cut.
    unit.await_output("a slow request has begun")
    units.stop("a")
    assert answer(under_way).status == 200


@pytest.mark.slow
@pytest.mark.parametrize("language", HANGING)
def test_u14_a_script_that_passes_no_signal_on_hands_over_in_time(units: LocalUnits, language: str) -> None:
    unit = units.up("a", *DEAF_SCRIPT, *HANGING[language]).await_ready()
    units.stop("a")
    assert "it ended with 0" in unit.output() and "is killed" not in unit.output()


@pytest.mark.slow
def test_u14_the_group_is_signalled_last_and_nothing_outlives_the_unit(units: LocalUnits) -> None:
    member = shlex.quote("trap 'echo the group is signalled' TERM; sleep 600")
    daemon = shlex.quote("trap '' TERM; sleep 600; true")
    script = f'sh -c {member} & setsid sh -c {daemon} & setsid "$@"; true'
    unit = units.up("a", "--", "sh", "-c", script, *APP).await_ready()
    processes = [units.adopt(pid) for pid in descendants(unit.pid)]
    units.stop("a")
    before, _ = unit.output().split("the group is signalled")
    assert before.count("flushed shard") == units.shards and all(it.has_ended() for it in processes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "started"),
    [((*SHELL, *APP), "the application is ready"), (("--worker", *SHELL, "--", PYTHON, "-c", QUEUE), "a task runs")],
    ids=["executor", "worker"],
)
def test_u14_sigusr2_reaches_the_application_and_does_not_end_its_shell(
    units: LocalUnits, words: tuple[object, ...], started: str
) -> None:
    unit = units.up("a", *words)
    unit.await_output(started)
    shell = unit.application()
    unit.signal(signal.SIGUSR2)
    unit.await_output("got SIGUSR2")
    assert not shell.has_ended(within=0.5)


@pytest.mark.slow
@pytest.mark.parametrize("wrapper", [(), SHELL], ids=["alone", "sh"])
def test_u14_sigusr2_goes_to_gunicorns_master_though_its_worker_has_another_name(
    units: LocalUnits, wrapper: tuple[str, ...]
) -> None:
    (config := units.folder / "config.py").write_text(GUNICORN_CONFIG)
    command = (PYTHON, "-B", "-m", "gunicorn", "--config", config, "--pythonpath", SOURCE.parent, "app:build()")
    unit = units.up("a", *wrapper, "--", *command).await_ready()
    worker = units.adopt(about(unit)["pid"])
    unit.signal(signal.SIGUSR2)
    wait_for("the signal", lambda: "the master got SIGUSR2" in unit.output() or worker.has_ended())
    assert not worker.has_ended()
