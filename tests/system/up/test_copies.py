"""Several executors in one unit, and servers that fork their own workers."""

import contextlib
from collections import Counter
from urllib.request import Request, urlopen

import pytest

from system.up.programs import APP, HANGING, KEY, SOURCE, about, visit
from testbed.calls import call
from testbed.clusters.units import PARTS, LocalUnits, Unit
from testbed.paths import PYTHON
from testbed.ports import free_port
from testbed.waiting import poll, wait_for

FORKS = "forks its own workers"


def with_copies(units: LocalUnits, count: int, *words: object, **variables: object) -> Unit:
    port = free_port(len(PARTS) + count - 1)
    return units.up("a", *words, LEASEHOLD_COPIES=count, LEASEHOLD_CLUSTER_PORT=port, **variables)


def spread(unit: Unit) -> Counter[int]:
    """How many of six requests without a key each process gets."""
    return Counter(about(unit)["pid"] for _ in range(6))


@pytest.mark.slow
@pytest.mark.parametrize("language", HANGING)
def test_u13_copies_are_executors_behind_one_manager_and_one_gateway(units: LocalUnits, language: str) -> None:
    unit = with_copies(units, 3, *KEY, *HANGING[language]).await_ready()
    assert len(units.report("status")["executors"]) == 3
    units.await_balance(3)
    assert {it["address"] for it in units.assignments()} == {unit.at(unit.cluster_port + it) for it in (2, 4, 5)}
    assert {visit(unit.public, f"key-{number}") for number in range(20)} == {1}
    copies = units.adopt_children(unit)
    units.stop("a")
    assert len(copies) == 3 and all(it.has_ended() for it in copies)


def test_u13_each_copy_is_restarted_alone_and_the_unit_is_ready_while_one_serves(units: LocalUnits) -> None:
    crash = units.folder / "crash"
    unit = with_copies(units, 2, *APP, APP_CRASHES_IF=crash).await_ready()
    assert list(spread(unit).values()) == [3, 3]
    first, second = map(units.adopt, spread(unit))
    crash.touch()
    first.kill()
    unit.await_output("the application crashes")
    assert unit.is_ready() and spread(unit) == {second.pid: 6}
    second.kill()
    unit.await_health("^not ready: copy 1")
    crash.unlink()
    wait_for("both to serve", lambda: len(spread(unit.await_ready())) == 2, 0.5)


@pytest.mark.slow
def test_u13_a_unit_is_not_ready_before_all_copies_have_settled(units: LocalUnits) -> None:
    one_waits = 'mkdir first || timeout 120 sh -c "until [ -e go ]; do sleep 0.2; done"; exec "$@"'
    unit = with_copies(units, 2, "--", "sh", "-c", one_waits, *APP)
    unit.await_output("the application is ready")
    assert not poll(unit.is_ready, patience=1) and "has not joined" in unit.health()
    (units.folder / "go").touch()
    unit.await_ready()


def test_o3_may_restart_counts_units_and_not_their_copies(units: LocalUnits) -> None:
    def await_answer(expected: str, query: str = "") -> None:
        def ask() -> str:
            return call(unit.address("manager_http"), f"GET /v1/may-restart{query}", **token)[2].strip()

        assert poll(lambda: ask() == expected, 0.2), ask()

    def page_says_no() -> bool:
        events = Request(f"http://{unit.address('manager_http')}/v1/events", headers=token)
        with contextlib.closing(urlopen(events, timeout=60)) as lines:
            return reason in next(it.decode() for it in lines if b'"restart_blocker"' in it)

    unit = with_copies(units, 2, *APP).await_ready()
    units.await_balance(2)
    token = {"leasehold-join-token": units.tokens()["join"]}
    copies = [it["name"] for it in units.report("status")["executors"]]
    reason = f"{unit.address('manager_grpc')} is the only unit that takes shards"
    for query in ("", *(f"?executor={it}" for it in copies)):
        await_answer(f"no: {reason}", query)
    wait_for("status to say so", lambda: f"no: {reason}" in units.run("status").stdout, 0.5)
    wait_for("the page to say so", page_says_no, 0.5)

    units.up("b", *APP).await_ready()
    await_answer("yes")

    (other,) = {it["name"] for it in units.report("status")["executors"]} - set(copies)
    units.admin("drain", other)
    await_answer(f"no: {reason}")
    await_answer("yes", f"?executor={other}")


def test_u12_u13_wrong_values_are_refused_by_their_flag(units: LocalUnits) -> None:
    for flag, *rest in (("--copies", 0), ("--copies", 2, "--cluster-port", 65532), ("--hung-after", "1s")):
        assert flag in units.up("a", flag, *rest, *APP).refusal(64)


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        "uvicorn --workers 2 --timeout-worker-healthcheck 20 --host $HOST --port $PORT --factory app:build",
        "gunicorn --workers 2 --bind $HOST:$PORT -k uvicorn_worker.UvicornWorker 'app:build()'",
    ],
    ids=["uvicorn", "gunicorn"],
)
def test_u13_a_server_that_crashes_for_its_workers_never_turns_ready(units: LocalUnits, words: str) -> None:
    unit = units.up("a", "--", "sh", "-c", f'cd "$0" && exec {PYTHON} -B -m {words}', SOURCE.parent)
    unit.await_output(FORKS)
    unit.await_output("the application has ended")
    assert "the application is ready" not in unit.output()
    assert "run one worker and set --copies" in unit.output()
    assert {it["epoch"] for it in units.assignments()} == {None}


@pytest.mark.slow
def test_u13_a_server_that_outlives_its_refused_workers_is_told_of_copies_and_serves(units: LocalUnits) -> None:
    unit = units.up("a", *KEY, *HANGING["node"], APP_WORKERS=2)
    unit.await_health(f"^not ready.*{FORKS}.*--copies")
    assert visit(unit.await_ready().public, "ann") == 1
