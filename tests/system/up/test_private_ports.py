"""A unit's private ports are private when nothing is set: an application wants a proof, and a token wants TLS."""

import contextlib
import json
import socketserver
import ssl
import threading
from collections.abc import Callable, Iterator

import leasehold
import pytest

from system.up.programs import APP, HANGING, KEY, visit
from system.up.test_addresses import Machines
from testbed.calls import call, connect, passes
from testbed.capture import captured, readable
from testbed.clusters.units import CLUSTER_PORT, PARTS, LocalUnits, Unit, Units
from testbed.paths import BIN, PYTHON
from testbed.stores.sql import Postgres
from testbed.waiting import PATIENCE, wait_for

REFUSED = (403, "NOT_FROM_GATEWAY")
WEBSOCKET = {"Connection": "upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13"}
WEBSOCKET |= {"Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ=="}
# What that library sends its unit before it dials a manager.
OLD_ANNOUNCEMENT = """import json, os, signal, socket
unit = socket.socket(socket.AF_UNIX)
unit.connect(json.loads(os.environ["LEASEHOLD_JOIN"])["unit"].removesuffix(".sock") + ".join")
unit.sendall(json.dumps({"application": os.getpid(), "sender": os.getpid()}).encode() + b"\\n")
signal.pause()"""

visits = leasehold.Kind("visits", initial=int)


@visits.method
def add(_count: leasehold.Turn[int]) -> int:
    raise AssertionError("it runs at the owner")


@pytest.fixture(autouse=True)
def holder(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))


def worker_without_up(units: Units, manager: str) -> leasehold.Worker:
    (token_file := units.folder / "join.token").touch(0o600)
    token_file.write_text(units.tokens()["join"])
    return leasehold.connect(manager, kinds=[visits], cluster=units.name, store=units.store, join_token_file=token_file)


def is_open(unit: Unit) -> bool:
    return call(unit.address("application"), "GET /visits/bob").status != 403


@contextlib.contextmanager
def old_unit(units: Units) -> Iterator[Callable[[], None]]:
    """The row of a live unit of 0.1.7 that has no ports. The caller renews it with what this yields."""
    with contextlib.closing(Postgres(units.store)) as session:

        def renew() -> None:
            row = "INSERT INTO leasehold.units VALUES ('old', $1, '{}', now(), now())"
            session.sql(f"{row} ON CONFLICT (id) DO UPDATE SET seen = now()", units.name)

        session.sql("SELECT pg_advisory_lock(hashtextextended('leasehold unit old', 0))")
        renew()
        yield renew


@contextlib.contextmanager
def plain_manager() -> Iterator[tuple[str, bytearray]]:
    """A server that greets as HTTP/2 does, and answers nothing. Yields its address, and all that it has been sent."""
    seen = bytearray()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(ConnectionError):
                self.request.sendall(bytes.fromhex("000000040000000000"))
                while data := self.request.recv(65536):
                    seen.extend(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}", seen
        finally:
            server.shutdown()


@pytest.fixture
def machines(folder: str) -> Iterator[Machines]:
    with Machines(folder) as machines:
        machines.start_database()
        yield machines
        machines.print_logs(25)


@pytest.mark.parametrize("language", HANGING)
def test_a10_an_application_serves_only_its_gateways_and_its_open_paths(units: LocalUnits, language: str) -> None:
    unit = units.up("a", *KEY, *HANGING[language]).await_ready()
    own_port = unit.address("application")
    assert visit(unit.public, "ann") == 1

    refusal = call(own_port, "GET /visits/ann")
    assert (refusal.error, "public port" in refusal.text) == (REFUSED, True)
    assert call(own_port, "GET /visits/ann", **WEBSOCKET).status == 403
    as_gateway = {"Leasehold-Member": refusal.headers["Leasehold-Member"]}
    assert call(own_port, "GET /visits/ann", **as_gateway).is_not_mine

    proof = unit.proof("GET /visits/ann")
    assert call(own_port, "GET /visits/bob", **proof).error == REFUSED
    assert call(own_port, "GET /visits/ann", **proof).value["visits"] == 2
    assert call(own_port, "GET /visits/ann", **proof).error == REFUSED
    # The gateway puts its own proof in the place of a caller's.
    assert call(unit.public, "GET /visits/ann", **proof).value["visits"] == 3

    assert visit(own_port, "open") == 1
    assert call(own_port, "GET /visits/open/more").error == REFUSED


@pytest.mark.slow
@pytest.mark.parametrize("language", HANGING)
def test_a10_the_proof_is_waived_only_while_the_database_shows_an_old_unit(units: LocalUnits, language: str) -> None:
    unit = units.up("a", *KEY, *HANGING[language]).await_ready()
    assert not is_open(unit)

    with old_unit(units) as renew:
        wait_for("the waiver", lambda: renew() or is_open(unit), 0.2)
        assert "0.1.7" in units.run("status").stdout
    wait_for("the waiver to end", lambda: not is_open(unit), 0.2)
    assert visit(unit.public, "ann") == 1


@pytest.mark.slow
def test_a10_an_application_with_the_old_rust_library_makes_its_unit_an_old_one(units: LocalUnits) -> None:
    unit = units.up("a", *KEY, *APP).await_ready()
    assert not is_open(unit)

    units.up("b", "--", PYTHON, "-c", OLD_ANNOUNCEMENT)
    wait_for("the waiver", lambda: is_open(unit), 0.2)


@pytest.mark.slow
def test_a10_only_the_database_lets_a_command_or_a_worker_send_a_token_in_plain_text(units: LocalUnits) -> None:
    units.up("a", *APP).await_ready()
    tokens = units.tokens()

    def command(manager: str) -> None:
        assert units.run("executors", "--manager", manager, "--timeout=1s").returncode != 0

    def worker(manager: str) -> None:
        with worker_without_up(units, manager), pytest.raises(leasehold.NotRun):
            add.call_blocking("ann", timeout=1)

    def sends_token(client: Callable[[str], None]) -> bool:
        with plain_manager() as (address, seen):
            wait_for("a connection", lambda: client(address) or seen)
        return "join" in readable(tokens, seen)

    for client in (command, worker):
        assert not sends_token(client)
    with old_unit(units) as renew:
        for client in (command, worker):
            wait_for("plain text", lambda client=client: renew() or sends_token(client))


def test_a10_other_clients_verify_a_unit_by_the_authority_that_tokens_prints(pair: LocalUnits) -> None:
    context = ssl.create_default_context(cadata=pair.admin("tokens", "--ca"))
    token = {"Authorization": f"Bearer {pair.tokens()['caller']}"}
    for unit in pair.units.values():
        assert call(connect(unit.address("gateway_http"), context), "GET /v1/where/a", **token).status == 200
        assert passes(unit.address("manager_http"), "/livez", context)


@pytest.mark.slow
@pytest.mark.root
def test_a10_another_machine_cannot_go_round_a_login_proxy(machines: Machines) -> None:
    unit = machines.start("a", "--bind", "127.0.0.1")
    unit.await_output("the application is ready")
    assert call(unit.address("application"), "GET /visits/ann", X_Auth_User="ann").error == REFUSED
    assert machines.sql("SELECT count(*) FROM leasehold_objects.objects").strip() == "0"


@pytest.mark.slow
@pytest.mark.root
def test_a10_no_token_crosses_the_network_in_the_clear_but_health_and_metrics_do(machines: Machines) -> None:
    with captured(machines.network, "a", range(CLUSTER_PORT, CLUSTER_PORT + len(PARTS))) as seen:
        first = machines.start("a").await_ready()
        machines.work_together(first, machines.start("b"))
        machines.admin("status")
        machines.admin("rebalance", "resume")
        with worker_without_up(machines, first.address("manager_grpc")):
            assert add.call_blocking("ann", timeout=PATIENCE) == 3
        tokens = machines.tokens()

        # A standby passes the page's requests on to the leader.
        context = ssl.create_default_context(cadata=machines.admin("tokens", "--ca"))
        admin = {"Authorization": f"Bearer {tokens['admin']}"}
        for unit in machines.running():
            explained = call(connect(unit.address("manager_http"), context), "GET /v1/explain?shard=0", **admin)
            assert json.loads(explained.text)["shard"] == 0

        for part in ("manager_http", "gateway_http"):
            assert passes(first.address(part), "/livez") and passes(first.address(part), "/metrics")
    assert b"GET /metrics" in seen
    assert readable(tokens, seen) == []

    for part in ("manager_http", "gateway_http"):
        assert call(first.address(part), "GET /v1/where/a", **admin).error == (401, "TLS_REQUIRED")
