"""The database changes the password of running units."""

import math
import signal
import socket
import time
from collections.abc import Iterator

import pytest

from system.up.programs import APP, HANGING, KEY, visit
from testbed.calls import succeeds
from testbed.clusters.units import LocalUnits
from testbed.ports import free_port
from testbed.relay import Relay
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


def failed_logins(server: PostgresServer) -> int:
    return server.process.log.read_text().count("password authentication failed")


def logins_of_one_process(began: float) -> int:
    """The most that it may try since then: a few at once before it knows, and one after each pause."""
    return 3 + int(math.log2(time.monotonic() - began + 1))


@pytest.mark.slow
@pytest.mark.parametrize("crashes", [False, True])
def test_t11_a_unit_and_its_application_try_a_refused_password_seldom_and_a_new_one_at_once(
    units: LocalUnits, server: PostgresServer, login: tuple[str, str], crashes: bool
) -> None:
    unit = units.up("a", *login, *KEY, *APP).await_ready()
    before = failed_logins(server)
    began = time.monotonic()
    units.sql("ALTER ROLE app PASSWORD 'new'")
    if crashes:
        unit.application().kill()
        unit.await_output("the application's restart waits")
    else:
        end_sessions(units)

    assert not unit.has_ended(within=16)
    assert 1 <= failed_logins(server) - before <= 2 * logins_of_one_process(began)

    write_passfile(units, "new")
    wait_for("a visit", lambda: unit.must_run() or succeeds(unit.public, "GET /visits/bob"), 0.5)


class Provider(Relay):
    """Once `refuses` is set, the next login of objects fails with 28000, and every other connection is closed."""

    refuses = False
    has_refused = False

    def accept(self) -> None:
        if not self.refuses:
            super().accept()
            return

        client: socket.socket = self.listener.accept()[0]
        with client:
            client.settimeout(30)
            if b"leasehold-objects" in client.recv(65536) and not self.has_refused:
                body = b"SFATAL\0C28000\0MPAM authentication failed\0\0"
                client.sendall(b"E" + (len(body) + 4).to_bytes(4) + body)
                self.has_refused = True


@pytest.mark.slow
def test_t11_a_unit_exits_although_it_is_blocked_after_one_refusal_that_only_its_application_saw(
    units: LocalUnits, server: PostgresServer, login: tuple[str, str]
) -> None:
    port = free_port()
    provider = Provider(("127.0.0.1", port), ("127.0.0.1", server.port))
    units.resources.callback(provider.stop)
    unit = units.up("a", EXITS, "--store", login[1].replace(f":{server.port}/", f":{port}/"), *KEY, *APP).await_ready()

    provider.refuses = True
    end_sessions(units, "leasehold-objects")
    assert REFUSED in unit.refusal(TRY_AGAIN)
