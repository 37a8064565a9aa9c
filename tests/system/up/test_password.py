"""The database changes the password of running units."""

import signal
from collections.abc import Iterator

import pytest

from system.up.programs import APP, HANGING, KEY, visit
from testbed.calls import succeeds
from testbed.clusters.units import LocalUnits
from testbed.stores.postgres import ROLE, PostgresServer, postgres_server
from testbed.waiting import wait_for

REFUSED, TRY_AGAIN = "password refused", 75
EXITS = "--exit-on-refused-password"


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    """Only the role `app` needs a password, so the tests' own commands go on working."""
    with postgres_server("fsync=off") as server:
        server.admit("host all app samenet scram-sha-256", "host all all samenet trust")
        server.sql("CREATE ROLE app LOGIN SUPERUSER; SELECT pg_reload_conf()")
        yield server


def write_passfile(units: LocalUnits, password: str) -> None:
    (units.folder / "passfile").touch(0o600)
    (units.folder / "passfile").write_text(f"*:*:*:app:{password}\n")


@pytest.fixture
def login(units: LocalUnits) -> tuple[str, str]:
    units.sql("ALTER ROLE app PASSWORD 'old'")
    write_passfile(units, "old")
    return "--store", units.store.replace(f"{ROLE}@", "app@") + f"&passfile={units.folder}/passfile"


def end_sessions(units: LocalUnits, name: str = "%") -> None:
    sessions = f"pg_stat_activity WHERE usename = 'app' AND application_name LIKE '{name}'"
    assert units.sql(f"SELECT pg_terminate_backend(pid) FROM {sessions}")


def await_status(units: LocalUnits, words: str, *flags: str) -> None:
    def says() -> bool:
        status = units.run("status", *flags)
        return status.returncode != 0 and words in status.stdout + status.stderr

    wait_for(f"status to say {words!r}", says, 1)


@pytest.mark.slow
@pytest.mark.parametrize("language", ["python", "rust"])
def test_u12_a_refused_password_is_named_and_every_part_reads_the_file_again(
    units: LocalUnits, login: tuple[str, str], language: str
) -> None:
    unit = units.up("a", *login, *KEY, *HANGING[language]).await_ready()
    application = unit.application()
    assert visit(unit.public, "ann") == 1
    units.sql("ALTER ROLE app PASSWORD 'new'")
    await_status(units, f"{REFUSED} for the leader")
    unit.await_output(REFUSED)
    end_sessions(units, "leasehold-objects")
    await_status(units, f"{REFUSED} on 127.0.0.1")
    end_sessions(units)
    wait_for("the leader to go", lambda: not unit.leads())
    await_status(units, f"PostgreSQL: {REFUSED}", "--manager", unit.address("manager_grpc"))
    write_passfile(units, "new")
    wait_for("a visit", lambda: unit.must_run() or succeeds(unit.public, "GET /visits/bob"), 0.5)
    wait_for("no problem", lambda: units.run("status").returncode == 0, 1)
    assert visit(unit.public, "ann") == 2 and not application.has_ended()


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["%", "leasehold-objects", "the application"])
def test_u12_by_an_option_a_unit_exits_once_it_can_serve_nothing(
    units: LocalUnits, login: tuple[str, str], lost: str
) -> None:
    unit = units.up("a", EXITS, "--stop-within", "5s", *login, *KEY, *APP).await_ready()
    units.sql("ALTER ROLE app PASSWORD 'new'")
    if lost == "the application":
        assert not unit.has_ended(within=10), "its open sessions still serve"
        unit.application().kill()
    else:
        end_sessions(units, lost)
    assert REFUSED in unit.refusal(TRY_AGAIN)


@pytest.mark.slow
def test_u12_sigterm_does_not_cut_that_exit_short(units: LocalUnits, login: tuple[str, str]) -> None:
    unit = units.up("a", EXITS, *login, *KEY, *APP).await_ready()
    units.sql("ALTER ROLE app PASSWORD 'new'")
    units.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'")
    wait_for("the stop to begin", lambda: "cannot go on" in unit.log.read_text())
    unit.signal(signal.SIGTERM)
    assert REFUSED in unit.refusal(TRY_AGAIN)


@pytest.mark.slow
def test_u12_only_the_option_changes_the_exit_code_of_a_start(units: LocalUnits, login: tuple[str, str]) -> None:
    write_passfile(units, "wrong")
    assert REFUSED in units.up("a", *login, *APP).refusal(78)
    assert REFUSED in units.up("b", *login, *APP, LEASEHOLD_EXIT_ON_REFUSED_PASSWORD="true").refusal(TRY_AGAIN)
