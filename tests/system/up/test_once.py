"""A worker that runs once, and passes its exit code on (J11)."""

import signal
from collections.abc import Iterator

import pytest

from system.up.programs import APP
from testbed.clusters.units import LocalUnits
from testbed.marks import slow

ONCE = ("--worker", "--once")


@pytest.fixture
def workers(pair: LocalUnits, folder: str) -> Iterator[LocalUnits]:
    with LocalUnits(folder, pair.store) as workers:
        yield workers
        workers.print_logs(10)


@pytest.mark.slow
def test_j11_a_worker_calls_once_and_ends(units: LocalUnits) -> None:
    units.up("a", *APP).await_ready()
    worker = units.up("worker", *ONCE, *APP, "worker")
    assert (worker.exit_code(), worker.output().count("the worker has counted")) == (0, 1)
    assert "ERROR" not in worker.output()


@pytest.mark.parametrize(("end", "code"), [("exit 7", 7), slow("kill -KILL $$", 137)])
def test_j11_a_command_that_fails_is_not_started_again_and_gives_its_code(workers: LocalUnits, end: str, code: int) -> None:
    worker = workers.up("worker", *ONCE, "--", "sh", "-c", f"echo ran >> runs; {end}")
    assert (worker.exit_code(), (workers.folder / "runs").read_text()) == (code, "ran\n")
    assert list((workers.folder / "worker").glob("leasehold-*")) == []


@pytest.mark.slow
def test_j11_all_copies_run_to_their_end_and_one_failure_counts(workers: LocalUnits) -> None:
    script = "mkdir first && exit 0; while [ ! -e go ]; do sleep 0.1; done; exit 5"
    worker = workers.up("worker", *ONCE, "--copies", 2, "--", "sh", "-c", script)
    worker.await_output("the application is done")
    (workers.folder / "go").touch()
    assert worker.exit_code() == 5


@pytest.mark.slow
@pytest.mark.parametrize(("trap", "code"), [("exit 9", 9), ("", 137)])
def test_j11_a_stopped_command_does_not_look_like_a_success(workers: LocalUnits, trap: str, code: int) -> None:
    script = f"trap '{trap}' TERM; echo begun; while true; do sleep 0.1; done"
    worker = workers.up("worker", *ONCE, "--stop-within", "5s", "--", "sh", "-c", script)
    worker.await_output("begun\n")
    worker.signal(signal.SIGTERM)
    assert worker.exit_code() == code
